//! `key copy` clones a key into another group, or begins and ends the ceremony for a locked one. `key move` gives it to
//! another partition.

use super::existence::{Wanted, check_labels_are_free, presence, with_label};
use super::lookup::{KeyLookup, ids_of, label_of};
use crate::command::ceremony::request::Written;
use crate::command::prelude::*;
use crate::files::ceremony_file;
use crate::files::text_file::check_creatable;
use crate::member_client::operator::connect_as_operator;
use crate::output::receiver_name;
use crate::secret::shell_quote;
use keyraft_core::domain::{ObjectClass, PartitionChange};
use keyraft_custody::ceremony_file::RequestFile;
use keyraft_protocol::{CopyAnswer, CopySummary};

/// Copy a key to another group that has a cloning domain in common with this one
#[derive(Debug, Args)]
pub struct KeyCopy {
    /// Object id, or a label that is unique. A label selects a pair with its certificates
    key: String,
    /// The folder that 'keyraft operator add' wrote in the other group
    #[arg(long, value_name = "FOLDER")]
    to: PathBuf,
    /// The partition in the other group. By default the one with the same name
    #[arg(long, value_name = "NAME")]
    to_partition: Option<Name>,
    /// For a locked key: write the request for 'keyraft ceremony answer' to this file
    #[arg(long, value_name = "REQUEST")]
    out: Option<PathBuf>,
}

impl Action for KeyCopy {
    const TASK: Task = Task::ManageKeys(5);
    const EXAMPLES: &[&str] =
        &["key copy web --to other-group/", "key copy root --to other-group/ --out request"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (source, folder, out, limit) = (&client.objects()?, &self.to, self.out.as_deref(), client.limit);
        let partition = &self.to_partition.clone().unwrap_or_else(|| global.partition());
        if !folder.is_dir() {
            // The argument is not repeated, because it may be the text of an invitation.
            return Err(CommandError::usage(
                "--to is not a folder. An invitation cannot be used: it would hand over all keys of its group",
                "run 'keyraft operator add NAME --out FOLDER' in the other group",
            ));
        }
        let mut originals = KeyLookup::new(source).find_object_or_pair(&self.key).await?;
        // One request copies the pair, and further ones its certificates.
        originals.sort_by_key(|row| row.algorithm.is_none());
        let locks = source.locks(&ids_of(&originals)).await?.unwrap_or_default().keys;
        let is_locked = locks.values().any(|lock| lock.has_locked_smk());
        if is_locked && out.is_none() {
            return Err(CommandError::refused(
                "the key is locked, so its copy is a ceremony with this group's recovery key",
                "add --out REQUEST. Then run 'keyraft ceremony answer', and 'keyraft ceremony apply' in the other group",
            ));
        }
        let other = connect_as_operator(folder, None, limit).await?;
        let group =
            Requests::new(&other, limit).in_partition(partition).await.map_err(CommandError::from).map_err(
                |problem| match problem.exit {
                    Exit::NotFound => CommandError::new(
                        Exit::NotFound,
                        format!("the other group has no partition '{partition}'. Nothing was copied"),
                        "create it there, or name another one with --to-partition",
                    ),
                    _ => problem,
                },
            )?;
        let ids = ids_of(&originals);
        let is_protected = source.protected().await?.iter().any(|object| ids.contains(object));
        let target = group.objects()?.protecting(is_protected);
        for original in &originals {
            check_label_is_free(&target, partition, original.class, label_of(original)).await?;
        }
        if let Some(out) = out.filter(|_| is_locked) {
            originals.sort_by_key(|row| !row.class.is_resident());
            return request(source, group, ids_of(&originals), (partition, is_protected), out).await;
        }
        let mut rows = Vec::new();
        for part in ids.chunks(limits::OBJECTS_PER_REQUEST_MAX) {
            let copies =
                source.copy_to(&target, part).await.map_err(|failure| with_copied(failure, &rows))?;
            for copy in copies {
                rows.push(target.read(copy).await?);
            }
        }
        let unused = out.map(|_| {
            "the key is not locked, so it was copied at once, and no request was written".to_string()
        });
        let view = output::objects_with_protection(&rows, false, |_| is_protected);
        Ok(if unused.is_some() { view.with_warnings(unused.as_slice()) } else { view })
    }
}

/// Begins the ceremony in the target group, and writes the source's request.
async fn request(
    source: &Objects<'_>,
    target: Requests<'_>,
    objects: Vec<ObjectId>,
    (partition, protected): (&Name, bool),
    out: &Path,
) -> Result<CommandOutput> {
    check_creatable(out)?;
    let recipient = target.objects()?.prepare_locked_copy().await?;
    let exported = source.export_locked(recipient, objects, partition.clone(), protected).await;
    let written = exported.map_err(CommandError::from).and_then(|request| {
        let view = describe_copy(&request.summary);
        ceremony_file::write(out, &RequestFile::Copy(request)).map(|()| view)
    });
    if written.is_err() {
        // If this fails too, the transport key expires.
        let _ = target.request(typed::cancel_ceremony()).await;
    }
    let mut view = written?;
    view = view.with(Written::new(out));
    view.text += &format!(
        "\n\nNext, note the fingerprint on the receiver's own machine:\n    keyraft ceremony show\n\
         Then take the request to the machine with this group's recovery key:\n    \
         keyraft ceremony answer {} --recovery-key KEY --out ANSWER",
        shell_quote(out)
    );
    Ok(view)
}

/// `ceremony apply` in the target group.
pub(crate) async fn apply_copy(client: Requests<'_>, answer: &CopyAnswer) -> Result<CommandOutput> {
    let CopySummary { target, objects, partition, protected, .. } = &answer.summary;
    let here = client.status().await?.group;
    if here != target.group {
        let what = format!("the answer is for group {}, and this is group {here}", target.group);
        return Err(CommandError::refused(what, "apply it in the group that receives the key"));
    }
    let target = client.in_partition(partition).await?.objects()?;
    for object in objects {
        check_label_is_free(&target, partition, object.class, &object.label).await?;
    }
    let mut rows = Vec::new();
    for (_, part) in objects.chunks(limits::OBJECTS_PER_REQUEST_MAX).zip(0..) {
        for copy in target.import_locked(answer, part).await.map_err(|failure| with_copied(failure, &rows))? {
            rows.push(target.read(copy).await?);
        }
    }
    Ok(output::objects_with_protection(&rows, false, |_| *protected))
}

/// What the operator confirms.
pub(crate) fn describe_copy(summary: &CopySummary) -> CommandOutput {
    let CopySummary { source, target, receiver, partition, .. } = summary;
    let expires = format_utc(target.expires);
    let mut text = format!(
        "ceremony {} of group {}\npurpose: copy a locked key of group {source} into the partition '{partition}'",
        target.id, target.group
    );
    let mut objects = Vec::new();
    for object in &summary.objects {
        let (label, kind) =
            (String::from_utf8_lossy(&object.label), object.algorithm.map(|kind| kind.to_string()));
        // Enough spaces would make the rest of a label look like a line of its own.
        let shown = Vec::from_iter(printable(&label).split_whitespace()).join(" ");
        text += format!("\n  '{shown}': {} {}", object.class, kind.as_deref().unwrap_or_default()).trim_end();
        objects.push(CopiedObject { class: object.class.to_string(), label: label.into(), r#type: kind });
    }
    let lock = if target.is_locked {
        "locked"
    } else {
        "NOT locked, or has a token that lets keys out: a stolen host there yields the key"
    };
    let fingerprint = receiver.fingerprint().to_string();
    text += &format!(
        "\nthe target group is {lock}\nexpires {expires}\n\nThis transport key gets the key, and no other:\n  {}\n    {fingerprint}",
        receiver_name(receiver)
    );
    let json = CopyFields::new(summary, objects);
    CommandOutput::new(text, json)
}

fn with_copied(mut failure: ApiError, rows: &[ObjectRow]) -> ApiError {
    if !rows.is_empty() {
        failure.message += &format!(". Copied before that:{}", output::describe_objects(rows));
    }
    failure
}

/// A second object of the same class and label would break the applications that search for the first one. Other rivals
/// pass, because a copy has no `--allow-duplicate`.
async fn check_label_is_free(
    target: &Objects<'_>,
    partition: &Name,
    class: ObjectClass,
    label: &[u8],
) -> Result<()> {
    let wanted = Wanted { class, algorithm: None, label: Some(label), id: None, public_key: None };
    let rows = with_label(target, label).await?;
    let rival = presence(wanted, &rows).rivals.into_iter().rfind(|row| row.class == class);
    let Some(existing) = rival.map(|row| row.object) else { return Ok(()) };
    let what = format!("the target group already has object {existing} with this label. Nothing was copied");
    let help = format!("'keyraft --operator FOLDER key show {existing} --partition {partition}' shows it");
    Err(CommandError::refused(what, help))
}

fields! {
    struct CopyFields(it: &CopySummary, objects: Vec<CopiedObject>) {
        ceremony: String = it.target.id.to_string(),
        group: String = it.target.group.to_string(),
        purpose: &'static str = "copy",
        expires: String = format_utc(it.target.expires),
        source: String = it.source.to_string(),
        target_locked: bool = it.target.is_locked,
        partition: String = it.partition.to_string(),
        objects: Vec<CopiedObject> = objects,
        receivers: Vec<output::ReceiverFields> = vec![output::ReceiverFields::new(&it.receiver)],
    }
    struct CopiedObject { class: String, label: String, r#type: Option<String> }
}

// `key move`.

/// Move a key to another partition. It keeps its object id. A protected key cannot be moved
#[derive(Debug, Args)]
pub struct KeyMove {
    /// Object id, or a label, which selects a pair with its certificates
    key: String,
    /// The key's new partition
    #[arg(long, value_name = "PARTITION")]
    to: Name,
    /// Move the key even if another key in the new partition has the same label
    #[arg(long)]
    allow_duplicate: bool,
}

impl Action for KeyMove {
    const TASK: Task = Task::ManageKeys(4);
    const EXAMPLES: &[&str] = &["key move root --to ca"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (Self { key, to, allow_duplicate }, objects, from) =
            (self, &client.objects()?, &global.partition());
        let rows = KeyLookup::new(objects).find_with_certificates(key).await?;
        if !allow_duplicate && from != to {
            let target = client.in_partition(to).await?.objects()?;
            check_labels_are_free(&target, &rows, &[]).await?;
        }
        let partitions = client.partition_rows().await?;
        objects.change_partition(from, PartitionChange::Move(ids_of(&rows), to.clone())).await?;
        let text = format!("moved to the partition '{to}':{}", output::describe_objects(&rows));
        let kept =
            |name: &Name| partitions.iter().find(|row| row.name == *name).map(|row| row.keep_deleted_seconds);
        let warning = (kept(to) < kept(from)).then(|| {
        format!("'{to}' keeps deleted keys for less time than '{from}', or not at all: see 'keyraft partition list'")
    });
        Ok(CommandOutput::new(text, Moved { moved: ids_of(&rows), partition: to.clone() })
            .with_warnings(warning.as_slice()))
    }
}

fields! {
    struct Moved { moved: Vec<ObjectId>, partition: Name }
}
