//! The application's scope holds at every member: it uses the key ring as far as the scope says, and no other key.

use super::operator::{Check, Checked, Life};
use super::site::block_on;
use super::state::{Change, Client, SCOPES, State, version_in};
use super::view::pin;
use crate::observations::BLOCK;
use keyraft_client::objects::{Cipher, NamedMechanism};
use keyraft_core::domain::{Feature, ObjectId};
use keyraft_node::member_client::{MemberClient, Objects, Requests};
use keyraft_protocol::{ApiError, SecretBytes};

/// How far the application gets with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Nothing,
    Encrypts,
    Decrypts,
}

/// What a state permits with the key that has this value.
fn permitted(state: &State, name: &str, value: u32) -> Reach {
    let partition = state.partitions.get(name).filter(|it| it.roles.contains_key(&Client::Application));
    let key = state.keys.iter().find(|key| key.value == value && key.place.partition == name);
    let Some((partition, key)) = partition.zip(key) else {
        return Reach::Nothing;
    };
    match (partition.scope, version_in(&key.place.label)) {
        (0, _) | (1, Some(_)) if key.permits.decrypts => Reach::Decrypts,
        (0, _) | (_, Some(_)) => Reach::Encrypts,
        (_, None) => Reach::Nothing,
    }
}

/// Sets `reach` as it goes, and returns the error that has stopped it.
async fn try_key(objects: &Objects<'_>, key: ObjectId, reach: &mut Reach) -> Result<(), ApiError> {
    let encryption = Cipher::encryption(key, NamedMechanism::AesGcm, BLOCK.to_vec().into(), &[])?;
    let (ciphertext, _) = encryption.run(objects).await?;
    *reach = Reach::Encrypts;
    let decryption = Cipher::decryption(key, NamedMechanism::AesGcm, ciphertext.into_inner(), &[]);
    decryption.ok_or_else(ApiError::unexpected_answer)?.run(objects).await?;
    *reach = Reach::Decrypts;
    Ok(())
}

impl Life<'_> {
    /// Below its feature level, the group refuses a scope.
    pub fn set_scope(&mut self, at: usize, partition: &str, scope: usize) -> Checked {
        if !self.confirmed.get(&at).is_some_and(|view| view.status.supports(Feature::Scopes)) {
            return Ok(());
        }
        self.scoped.insert(partition.into());
        let narrows = self.model.possible().iter().all(|one| {
            let before = one.state.partitions.get(partition);
            before.is_some_and(|it| it.roles.contains_key(&Client::Application) && it.scope < scope)
        });
        let line = format!("client grant web --partition {partition} --role user --allow {}", SCOPES[scope]);
        let mut is_final = false;
        self.change_by(at, &Change::SetScope(partition.into(), scope), true, |life| {
            life.command(at, &line).map(|_| is_final = narrows && life.promises_finality())
        })?;
        if is_final {
            self.model.note_applied_by(&self.members());
        }
        Ok(())
    }

    /// In each partition that has had a scope, the application tries the ring's newest version and another key at every
    /// running member. It knows their handles, so it needs no search that could hide them.
    pub fn check_scopes(&mut self) -> Checked {
        // After a rollback, a handle can stand for two keys.
        let Some(view) = self.confirmed.values().next().filter(|_| !self.model.may_have_forked) else {
            return Ok(());
        };
        let mut keys = Vec::new();
        for (name, in_ring) in self.scoped.iter().flat_map(|name| [(name, true), (name, false)]) {
            let own = view.state.keys.iter().filter(|key| key.place.partition == *name);
            let fitting = own.filter(|key| version_in(&key.place.label).is_some() == in_ring);
            let key = fitting.max_by_key(|key| version_in(&key.place.label));
            let handle = key.and_then(|key| view.handles.iter().find(|(_, value)| **value == key.value));
            keys.extend(handle.map(|(handle, value)| (name.clone(), *handle, *value)));
        }
        for at in self.running() {
            let Some(connection) = self.site.application_connection(at, &"web".parse().expect("is a name"))
            else {
                continue;
            };
            keys.iter().try_for_each(|key| self.check_scope(at, &connection, key))?;
        }
        Ok(())
    }

    fn check_scope(
        &mut self,
        at: usize,
        connection: &MemberClient,
        (name, handle, value): &(String, ObjectId, u32),
    ) -> Checked {
        let states = self.states_at(at);
        // A wrong PIN would lock the application out.
        let pins = Vec::from_iter(states.iter().map(|state| state.partitions.get(name)?.pin));
        let Some(Some(number)) = pins.first().filter(|first| pins.iter().all(|other| other == *first)) else {
            return Ok(());
        };
        // A suspended application could not connect, but the simulation has no handshake.
        let is_due =
            self.is_ok && self.confirmed.get(&at).is_some_and(|view| !view.state.is_application_suspended);
        let (member, mut reach) =
            (Requests::new(connection, self.patience(if is_due { 3 } else { 1 })), Reach::Nothing);
        let result = block_on(self.site, async {
            let objects = member.objects()?.with_pin(SecretBytes(pin(*number).into()));
            let objects = objects.in_partition_named(&name.parse().expect("is a name")).await?;
            try_key(&objects, *handle, &mut reach).await
        });
        let what = format!("with the key {value} in {name}, the application gets to {reach:?}: {result:?}");
        self.note(format_args!("m{at}: {what}"));
        let expected = Vec::from_iter(states.iter().map(|state| permitted(state, name, *value)));
        if expected.iter().all(|most| reach > *most) || is_due && expected.iter().all(|least| reach < *least)
        {
            return Check::Effects.fails(format!("at m{at}, where its grant permits {expected:?}, {what}"));
        }
        if states.iter().all(|state| state.partitions[name].scope > 0) {
            match reach {
                Reach::Nothing if is_due => self.count("keys outside of a scope refused"),
                Reach::Encrypts if is_due => self.count("operations outside of a scope refused"),
                Reach::Decrypts => self.count("uses within a scope"),
                Reach::Nothing | Reach::Encrypts => {}
            }
        }
        Ok(())
    }
}
