//! The files of files.sh, and what is expected of them.

use keyraft_key_file::{self as key_file, Content, KeyFile};
use keyraft_node::exit::CommandError;
use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

pub const PASSWORD: &str = "pässword 🔑";

/// Files by their names.
pub struct Files(pub BTreeMap<String, Vec<u8>>);

impl Files {
    pub fn write(set: &str, password: &str) -> Self {
        let dir = tempfile::tempdir().expect("creates a directory");
        let mut script = Command::new("bash");
        script.args(["-c", include_str!("files.sh"), "files.sh", set]);
        let output = script.env("PASSWORD", password).current_dir(&dir).output().expect("runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let entries = fs::read_dir(&dir).expect("lists").map(|entry| entry.expect("lists"));
        let read =
            |it: fs::DirEntry| (it.file_name().display().to_string(), fs::read(it.path()).expect("reads"));
        Self(entries.filter(|entry| entry.path().is_file()).map(read).collect())
    }

    /// An object whose public key or certificate is, byte for byte, that of OpenSSL.
    pub fn object(&self, name: &str) -> Content {
        let der = |name: &str| &self.0[&format!("{name}.der")];
        if name.ends_with("_crt") {
            return Content::Certificate(der(name).clone());
        }
        let pair = name.trim_end_matches("_pub");
        let key = read(&self.0[&format!("{pair}.pem")], b"").0.expect(name).items.remove(0).content;
        let Content::PrivateKey { public: Some(public), .. } = &key else { panic!("{name} is {key:?}") };
        assert_eq!(public.spki(), der(&format!("{pair}_pub")), "{name}");
        if pair == name { key } else { Content::PublicKey(public.clone()) }
    }

    /// The objects and the number of notes that the name of a file promises.
    pub fn expected(&self, name: &str) -> (Vec<Content>, usize) {
        let parts = name.split('.').next().expect("has a start").split('+');
        let (notes, objects): (Vec<_>, Vec<_>) = parts.partition(|part| *part == "note");
        (objects.into_iter().map(|name| self.object(name)).collect(), notes.len())
    }
}

/// The result, and how often the password was asked for.
pub fn read(bytes: &[u8], password: &[u8]) -> (Result<KeyFile, CommandError>, usize) {
    let mut questions = 0;
    let result = key_file::read(bytes, &mut || {
        questions += 1;
        Ok(password.to_vec().into())
    });
    (result, questions)
}

pub fn contents(file: &KeyFile) -> Vec<Content> {
    file.items.iter().map(|item| item.content.clone()).collect()
}

/// A text as editors save it.
pub fn saved_forms(text: &str) -> Vec<Vec<u8>> {
    let windows = format!("\u{FEFF}{}", text.replace('\n', " \t\r\n"));
    let utf16 = |text: &str, order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect();
    vec![
        utf16(&windows, u16::to_le_bytes),
        utf16(&windows, u16::to_be_bytes),
        windows.into(),
        text.replace('\n', "\r").into(),
        text.replace('\n', "\n\n \u{A0} ").into(),
        text.trim_end().into(),
    ]
}
