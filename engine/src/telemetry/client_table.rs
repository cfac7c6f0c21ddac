//! Counts the operations of each client, and keeps its last errors. The history for `explain` cannot do that,
//! because one busy client replaces all of it within a second. Pure.

use keyraft_core::clock::UnixMillis;
use keyraft_core::limits;
use keyraft_protocol::{CallerKind, ClientActivity, Operation, Principal};
use std::collections::BTreeMap;

/// The clients that were active last. A user's commands and programs count apart.
#[derive(Debug, Default)]
pub struct ClientTable(BTreeMap<(Principal, CallerKind), ClientActivity>);

impl ClientTable {
    /// Counts an operation. `error` describes it if it has failed.
    pub fn record(&mut self, client: &(Principal, CallerKind), at: UnixMillis, error: Option<Operation>) {
        if let Some(row) = self.0.get_mut(client) {
            return count(row, at, error);
        }
        if self.0.len() >= limits::ACTIVE_CLIENTS_MAX
            && let Some(idle) =
                self.0.iter().min_by_key(|(_, row)| row.last_seen).map(|(idle, _)| idle.clone())
        {
            self.0.remove(&idle);
        }
        let mut row = ClientActivity {
            client: client.0.to_string(),
            operations: 0,
            errors: 0,
            last_seen: at,
            last_errors: Vec::new(),
        };
        count(&mut row, at, error);
        self.0.insert(client.clone(), row);
    }

    /// All clients, by name.
    pub fn rows(&self) -> BTreeMap<(Principal, CallerKind), ClientActivity> {
        self.0.clone()
    }
}

fn count(row: &mut ClientActivity, at: UnixMillis, error: Option<Operation>) {
    row.operations += 1;
    row.last_seen = at;
    let Some(error) = error else { return };
    row.errors += 1;
    // A repeated error must not replace the others.
    row.last_errors.retain(|earlier| (&earlier.kind, earlier.code) != (&error.kind, error.code));
    if row.last_errors.len() >= limits::CLIENT_ERRORS_MAX {
        row.last_errors.remove(0);
    }
    row.last_errors.push(error);
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::MemberId;

    fn user(uid: u64) -> (Principal, CallerKind) {
        (Principal(format!("uid:{uid}")), CallerKind::SocketUser)
    }

    fn error(code: u64) -> Option<Operation> {
        Some(Operation {
            at: UnixMillis(1),
            client: "uid:1".into(),
            kind: "sign".into(),
            mechanism: None,
            object: None,
            received_by: MemberId(1),
            by: MemberId(1),
            tries: 1,
            micros: 1,
            code,
            reason: "no".into(),
        })
    }

    #[test]
    fn keeps_the_latest_different_errors() {
        let mut table = ClientTable::default();
        for code in [1, 2, 3, 4, 3, 3, 3] {
            table.record(&user(1), UnixMillis(1), error(code));
        }
        table.record(&user(1), UnixMillis(2), None);
        let row = &table.rows()[&user(1)];
        assert_eq!((row.operations, row.errors, row.last_seen), (8, 7, UnixMillis(2)));
        assert_eq!(row.last_errors.iter().map(|error| error.code).collect::<Vec<_>>(), [2, 4, 3]);
    }

    #[test]
    fn forgets_the_client_that_was_idle_for_longest() {
        let mut table = ClientTable::default();
        for at in 0..1000 {
            table.record(&user(at), UnixMillis(at), None);
            table.record(&user(5000), UnixMillis(at), None);
        }
        let rows = table.rows();
        assert_eq!(rows.len(), limits::ACTIVE_CLIENTS_MAX);
        assert_eq!(rows[&user(5000)].operations, 1000);
        assert!(rows.values().all(|row| row.last_seen.0 > 900), "{rows:?}");
    }
}
