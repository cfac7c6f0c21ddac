//! `explain`: the latest operations of clients.

use crate::command::prelude::*;
use keyraft_core::domain::pkcs11_names;
use keyraft_protocol::Operation;

/// Show the latest operations of clients and their results
#[derive(Debug, Args)]
pub struct Explain {
    /// Only operations of this client: its name in 'keyraft client add', operator:NAME, or user:NAME or uid:N
    /// for a local user
    #[arg(long, value_name = "NAME", value_parser = values::caller)]
    pub client: Option<String>,
    /// Maximum number of operations
    #[arg(long, value_name = "N", default_value_t = 20,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::EXPLAIN_ROWS_MAX)))]
    pub last: u32,
}

impl Action for Explain {
    const TASK: Task = Task::Diagnose(3);
    const EXAMPLES: &[&str] = &["explain --client web --last 50"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let (rows, silent) = client.request(typed::explain(self.client.clone(), self.last)).await?;
        Ok(list_operations(&rows, &silent))
    }
}

/// `explain`.
fn list_operations(rows: &[Operation], silent: &[MemberId]) -> CommandOutput {
    let times: Vec<String> = rows.iter().map(|row| format_utc(row.at)).collect();
    // If all operations are from one day, its date is printed once.
    let date = times.first().and_then(|time| Some(time.split_once('T')?.0));
    let date = date.filter(|date| times.iter().all(|time| time.starts_with(date)));
    let cells = rows.iter().zip(&times).map(|(row, time)| {
        let time =
            date.and(time.split_once('T')).map_or(time.as_str(), |(_, time)| time.trim_end_matches('Z'));
        let mechanism = row.mechanism.map(pkcs11_names::mechanism).unwrap_or_default();
        let result = match row.reason.as_str() {
            "" => pkcs11_names::return_value(row.code),
            why => format!("{}: {}", pkcs11_names::return_value(row.code), printable(why)),
        };
        let by = if row.by == row.received_by {
            row.by.to_string()
        } else {
            format!("{} via {}", row.by, row.received_by)
        };
        vec![
            time.into(),
            printable(row.client.strip_prefix("client:").unwrap_or(&row.client)),
            printable(&row.kind),
            mechanism.trim_start_matches("CKM_").into(),
            row.object.map(|object| object.to_string()).unwrap_or_default(),
            by,
            if row.tries == 1 { String::new() } else { row.tries.to_string() },
            millis(row),
            result,
        ]
    });
    let header = ["TIME", "CLIENT", "OPERATION", "MECHANISM", "OBJECT", "MEMBER", "TRY", "MS", "RESULT"];
    let mut text =
        if rows.is_empty() { "no matching operations were found".into() } else { table(&header, cells) };
    text.extend(date.map(|date| format!("\ntimes are in UTC, on {date}")));
    let silent = output::names(silent);
    if !silent.is_empty() {
        text.push_str(&format!("\nno answer from {}: this list may be incomplete", silent.join(", ")));
    }
    CommandOutput::new(
        text,
        Operations { operations: rows.iter().map(OperationFields::new).collect(), silent },
    )
}

fn millis(row: &Operation) -> String {
    format!("{}.{}", row.micros / 1000, row.micros % 1000 / 100)
}

fields! {
    struct OperationFields(row: &Operation) {
        time: String = format_utc(row.at),
        client: String = row.client.clone(),
        what: String = row.kind.clone(),
        mechanism: Option<String> = row.mechanism.map(pkcs11_names::mechanism),
        object: Option<u64> = row.object.map(|object| object.0),
        asked: String = row.received_by.to_string(),
        by: String = row.by.to_string(),
        r#try: u8 = row.tries,
        micros: u64 = row.micros,
        result: String = pkcs11_names::return_value(row.code),
        reason: Option<String> = Some(row.reason.clone()).filter(|reason| !reason.is_empty()),
    }
    struct Operations { operations: Vec<OperationFields>, silent: Vec<String> }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::UnixMillis;
    use keyraft_core::domain::ObjectId;
    use serde_json::json;

    #[test]
    fn operations_golden() {
        let done = Operation {
            at: UnixMillis(1_709_251_199_000),
            client: "client:web".into(),
            kind: "sign".into(),
            mechanism: Some(0x1041),
            object: Some(ObjectId(7)),
            received_by: MemberId(1),
            by: MemberId(1),
            tries: 1,
            micros: 1_250,
            code: 0,
            reason: String::new(),
        };
        let failed = Operation {
            by: MemberId(2),
            tries: 3,
            mechanism: None,
            kind: "login".into(),
            object: None,
            code: 0xA0,
            reason: "the PIN is wrong".into(),
            ..done.clone()
        };
        let view = list_operations(&[done.clone(), failed], &[MemberId(3)]);
        assert_eq!(
            view.text,
            "TIME          CLIENT  OPERATION  MECHANISM  OBJECT  MEMBER     TRY  MS   RESULT\n\
             23:59:59.000  web     sign       ECDSA      7       m1              1.2  CKR_OK\n\
             23:59:59.000  web     login                         m2 via m1  3    1.2  CKR_PIN_INCORRECT: the PIN is wrong\n\
             times are in UTC, on 2024-02-29\n\
             no answer from m3: this list may be incomplete"
        );
        assert_eq!(view.json["operations"][1]["result"], "CKR_PIN_INCORRECT");
        assert_eq!(view.json["silent"], json!(["m3"]));
        let next_day = Operation { at: UnixMillis(done.at.0 + 1000), ..done.clone() };
        let text = list_operations(&[done, next_day], &[]).text;
        assert!(text.contains("\n2024-02-29T23:59:59.000Z") && text.contains("\n2024-03-01T00:"), "{text}");
    }
}
