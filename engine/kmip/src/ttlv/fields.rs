//! Reads the fields of a structure, with errors that name the field.

use crate::Tag;
use crate::failure::{Failure, Reason, Result, unsupported};
use crate::ttlv::{Item, Value};

impl Item {
    /// The fields of a structure. Other values have none.
    pub(crate) fn fields(&self) -> &[Self] {
        match &self.value {
            Value::Structure(items) => items,
            _ => &[],
        }
    }

    pub(crate) fn all(&self, tag: Tag) -> impl Iterator<Item = &Self> {
        self.fields().iter().filter(move |field| field.tag == tag)
    }

    pub(crate) fn get(&self, tag: Tag) -> Option<&Self> {
        self.all(tag).next()
    }

    pub(crate) fn require(&self, tag: Tag) -> Result<&Self> {
        self.check_single(tag)?;
        self.get(tag).ok_or_else(|| Reason::MissingData.because(format!("{} lacks {tag}", self.tag)))
    }

    /// The value of a field that may be missing.
    pub(crate) fn optional<'a, T>(&'a self, tag: Tag, read: fn(&'a Self) -> Result<T>) -> Result<Option<T>> {
        self.get(tag).map(read).transpose()
    }

    /// Refuses all other fields, and repeated ones. Ignoring one could give a result that the client has not asked for.
    pub(crate) fn allow_only(&self, tags: &[Tag]) -> Result<()> {
        const LISTS: [Tag; 3] = [Tag::ATTRIBUTE, Tag::ATTRIBUTE_NAME, Tag::ATTRIBUTE_REFERENCE];
        if let Some(other) = self.structure()?.iter().find(|field| !tags.contains(&field.tag)) {
            return Err(unsupported(format!("{} in {}", other.tag, self.tag)));
        }
        tags.iter().filter(|tag| !LISTS.contains(tag)).try_for_each(|tag| self.check_single(*tag))
    }

    fn check_single(&self, tag: Tag) -> Result<()> {
        self.all(tag).nth(1).map_or(Ok(()), |_| {
            Err(Reason::InvalidMessage.because(format!("{} has more than one {tag}", self.tag)))
        })
    }

    pub(crate) fn structure(&self) -> Result<&[Self]> {
        let Value::Structure(fields) = &self.value else { return Err(self.wrong_type("a structure")) };
        Ok(fields)
    }

    pub(crate) fn long_integer(&self) -> Result<i64> {
        let Value::LongInteger(number) = self.value else { return Err(self.wrong_type("a long integer")) };
        Ok(number)
    }

    pub(crate) fn interval(&self) -> Result<u32> {
        let Value::Interval(seconds) = self.value else { return Err(self.wrong_type("an interval")) };
        Ok(seconds)
    }

    pub(crate) fn integer(&self) -> Result<i32> {
        let Value::Integer(number) = self.value else { return Err(self.wrong_type("an integer")) };
        Ok(number)
    }

    /// An integer that is not negative.
    pub(crate) fn count(&self) -> Result<usize> {
        self.integer()?.try_into().map_err(|_| self.wrong_type("zero or more"))
    }

    pub(crate) fn enumeration(&self) -> Result<u32> {
        let Value::Enumeration(number) = self.value else { return Err(self.wrong_type("an enumeration")) };
        Ok(number)
    }

    pub(crate) fn boolean(&self) -> Result<bool> {
        let Value::Boolean(flag) = self.value else { return Err(self.wrong_type("a boolean")) };
        Ok(flag)
    }

    pub(crate) fn date(&self) -> Result<i64> {
        let Value::DateTime(seconds) = self.value else { return Err(self.wrong_type("a date")) };
        Ok(seconds)
    }

    pub(crate) fn text(&self) -> Result<&str> {
        let Value::Text(text) = &self.value else { return Err(self.wrong_type("a text")) };
        std::str::from_utf8(&text.0).map_err(|_| self.wrong_type("UTF-8"))
    }

    pub(crate) fn bytes(&self) -> Result<&[u8]> {
        let Value::Bytes(bytes) = &self.value else { return Err(self.wrong_type("a byte string")) };
        Ok(&bytes.0)
    }

    fn wrong_type(&self, expected: &str) -> Failure {
        Reason::InvalidField.because(format!("{} must be {expected}", self.tag))
    }
}
