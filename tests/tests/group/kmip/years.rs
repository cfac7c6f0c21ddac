//! Five years of a database with its master keys in the group. Its operator reads `status` every four weeks, and
//! does only what that asks for. The database keeps the `authority.pem` of its first day.

use super::script::KmipGroup;
use Task::{Backup, Install, Renew, Replace, Restore};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::backups::{new_key, restore};
use keyraft_tests::clients::finish;
use keyraft_tests::commands::remove_member_at;
use keyraft_tests::eventually;
use keyraft_tests::rotation::wait_for_rotation;
use keyraft_tests::wall_clock::WallClock;
use serde_json::{Value, json};
use std::fs;
use std::ops::Range;

/// The lifetime of the database's certificates.
const DAYS: u32 = 600;

/// A step that needs a person.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Task {
    Backup,
    Renew,
    Install,
    Replace,
    Restore,
}

struct Installation {
    kmip: KmipGroup,
    /// The machines that are members. Those before them are lost, and those after them are not used yet.
    members: Range<usize>,
    recovery_key: String,
    last_backup: String,
    week: u32,
    done: Vec<(u32, Task)>,
}

#[tokio::test]
async fn database_keeps_its_keys_for_five_years_and_status_announces_each_task() {
    let (mut site, mut clock) = Installation::create().await;
    for week in (0..=264).step_by(4) {
        site.week = week;
        if week % 52 == 0 {
            site.run_database("rotate");
        }
        match week {
            32 | 96 | 140 => site.kmip.group.kill(site.members.start),
            64 => site.restart_members().await,
            184 => site.members.clone().for_each(|index| site.kmip.group.kill(index)),
            _ => {}
        }
        while let Some(task) = eventually(async || site.announced_task().await).await {
            site.carry_out(task).await;
        }
        if week % 24 == 16 {
            site.command("smk rotate --wait").await;
        }
        if week % 24 == 16 || site.done.last().is_some_and(|done| done.0 == week && done.1 != Backup) {
            site.run_database("start");
        }
        clock.advance(4 * 7 * 24);
    }
    site.run_database("start");

    let weeks = |task| site.done.iter().filter(|done| done.1 == task).map(|done| done.0).collect::<Vec<_>>();
    assert_eq!(weeks(Replace), [32, 96, 140]);
    assert_eq!(weeks(Restore), [184]);
    assert_eq!(weeks(Renew), [84, 168, 252]);
    assert_eq!(weeks(Install), [84, 168, 252]);
    assert_eq!(weeks(Backup), [0, 52, 84, 104, 156, 168, 208, 252, 260]);
}

impl Installation {
    async fn create() -> (Self, WallClock) {
        let mut kmip = KmipGroup::prepare(&[Embedded; 9], "kmip_names = ['kmip.example.com']");
        let clock = WallClock::new(&kmip.group.path(""));
        kmip.group.environment = clock.environment();
        let (public, recovery_key) = new_key(&kmip.group, "recovery");
        let spares = kmip.group.members.split_off(3);
        kmip.group.create_group_with(&["--recovery-key", &public]).await;
        kmip.group.members.extend(spares);
        let site =
            Self { kmip, members: 0..3, recovery_key, last_backup: String::new(), week: 0, done: Vec::new() };
        site.command(&format!("client add db --kmip --days {DAYS} --out db")).await;
        (site, clock)
    }

    fn newest(&self) -> usize {
        self.members.end - 1
    }

    async fn command(&self, line: &str) {
        self.kmip.group.json(self.newest(), &line.split(' ').collect::<Vec<_>>()).await;
        self.kmip.group.wait_applied().await;
    }

    /// The database must read the tables of all years, with the keys from each running member.
    fn run_database(&self, action: &str) {
        let mut command = self.kmip.command("kmip_database.py", &[action]);
        let running = self.members.clone().filter(|index| self.kmip.group.members[*index].is_running());
        command.args(running.map(|index| index.to_string())).envs(self.kmip.group.environment.clone());
        let output = finish(command).expect("ends");
        assert_eq!(
            output.stdout,
            format!("{}\n", self.week / 52 + 1),
            "week {}: {}",
            self.week,
            output.text()
        );
    }

    /// What `status` asks for. It is an error if it reports anything else, or a task that is done.
    async fn announced_task(&self) -> Result<Option<Task>, String> {
        let group = &self.kmip.group;
        let output = group.run(self.newest(), &["--json", "status"]).await;
        if !group.members[self.newest()].is_running() {
            assert_ne!(output.code, 0, "{}", output.text());
            return Ok(Some(Restore));
        }
        let unexpected = || format!("week {}: {}", self.week, output.text());
        let status: Value = serde_json::from_str(&output.stdout).map_err(|_| unexpected())?;
        let says = |field: &str, text: &str| status[field].to_string().contains(text);
        let oldest = &group.members[self.members.start];
        if !oldest.is_running() {
            let is_named = says("findings", &format!("('{}')", oldest.name)) && status["can_change"] == true;
            return is_named.then_some(Some(Replace)).ok_or_else(unexpected);
        }
        let task = if status["well"] != true {
            Err(unexpected())
        } else if says("attention", "has not used its new one") {
            Ok(Some(Install))
        } else if says("attention", " client renew db") {
            Ok(Some(Renew))
        } else if status["backup"]["newer_keys"] != 0 || says("attention", " backup create") {
            Ok(Some(Backup))
        } else {
            (status["notes"] == json!([]) && status["attention"] == json!([]))
                .then_some(None)
                .ok_or_else(unexpected)
        }?;
        let is_done = task.is_some_and(|task| self.done.contains(&(self.week, task)));
        if is_done { Err(unexpected()) } else { Ok(task) }
    }

    async fn carry_out(&mut self, task: Task) {
        self.done.push((self.week, task));
        match task {
            Backup => {
                self.last_backup = format!("{}.backup", self.week);
                self.command(&format!("backup create {}", self.last_backup)).await;
            }
            Renew => {
                self.command(&format!("client renew db --days {DAYS} --out db-{}", self.week)).await;
                // The warning has come in time, and the old certificate still works.
                self.run_database("start");
            }
            Install => {
                for file in ["certificate.pem", "key.pem"] {
                    let path = |dir: &str| self.kmip.group.path(dir).join(file);
                    fs::copy(path(&format!("db-{}", self.week)), path("db")).expect("copies");
                }
                self.run_database("start");
            }
            Replace => {
                self.run_database("start");
                let lost = self.members.next().expect("has members");
                let group = &self.kmip.group;
                remove_member_at(group, self.newest(), &group.members[lost].id.to_string()).await;
                self.add_members().await;
            }
            Restore => {
                self.members = self.members.end..self.members.end + 1;
                self.kmip.group.json(self.newest(), &restore(&self.last_backup, &self.recovery_key)).await;
                self.kmip.group.start(self.members.start).await;
                self.kmip.group.wait_count_in_sync(1).await;
                self.command("client resume db").await;
                self.add_members().await;
            }
        }
    }

    /// Lets new machines join until the group has three members.
    async fn add_members(&mut self) {
        let group = &mut self.kmip.group;
        wait_for_rotation(group, self.members.start).await;
        while self.members.len() < 3 {
            let token = ["--create-token", "--token-so-pin-file", "so-pin"];
            group.join(self.members.end, self.members.start, &token).await.assert_success();
            group.start(self.members.end).await;
            self.members.end += 1;
            group.wait_count_in_sync(self.members.len()).await;
        }
    }

    async fn restart_members(&mut self) {
        self.members.clone().for_each(|index| self.kmip.group.kill(index));
        for index in self.members.clone() {
            self.kmip.group.start(index).await;
        }
        self.kmip.group.wait_count_in_sync(3).await;
    }
}
