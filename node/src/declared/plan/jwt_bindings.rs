//! The JWT bindings of clients.

use super::{Application, Planned, Planner, Verb};
use crate::command::client::http_logins::parse_ttl;
use crate::declared::file::{JwtTable, KeyPath};
use keyraft_core::domain::{
    Feature, HttpLoginChange, IssuerKeys, JwtBinding, ManagementChange, Name, TokenLife,
};
use keyraft_engine::access_tokens::jwt::check_binding;
use std::collections::BTreeMap;

const KIND: &str = "jwt-binding";

pub(super) type Bindings = BTreeMap<Name, JwtBinding>;

pub(super) fn parse_bindings(client: &KeyPath, tables: &BTreeMap<Name, JwtTable>) -> Planned<Bindings> {
    let parse = |(role, table): (&Name, &JwtTable)| -> Planned<_> {
        let at = client.join("jwt").join(role);
        let JwtTable { issuer, audience, subject, claims, keys, jwks_url, discovery_url, ca, ttl, max_ttl } =
            table.clone();
        let keys = IssuerKeys::of(keys, jwks_url, discovery_url, ca).map_err(|why| at.invalid(why))?;
        let life =
            TokenLife::new(at.parse("ttl", &ttl, parse_ttl)?, at.parse("max_ttl", &max_ttl, parse_ttl)?);
        let binding = JwtBinding { issuer, audience, subject, claims, keys, life };
        check_binding(&binding).map_err(|why| at.invalid(why))?;
        Ok((role.clone(), binding))
    };
    tables.iter().map(parse).collect()
}

impl Planner<'_> {
    /// A role that two clients declare would move between them at each run.
    pub(super) fn check_roles(&self) -> Planned {
        let mut owners = BTreeMap::new();
        for (client, table) in &self.file.clients {
            if let Some((role, other)) =
                table.jwt.keys().find_map(|role| Some((role, owners.insert(role, client)?)))
            {
                let at = KeyPath::of("clients").join(client).join("jwt").join(role);
                return Err(at.invalid(format!("the client {other} has this role too: use another one")));
            }
        }
        Ok(())
    }

    /// The new bindings of a client, and those that differ.
    pub(super) fn put_bindings(&mut self, client: &Application<'_>) -> Planned {
        if (client.table.http || !client.bindings.is_empty())
            && !self.group.status.supports(Feature::AccessTokens)
        {
            return Err(client.at.refused("the group has no logins over HTTP yet", "upgrade all members"));
        }
        for (role, binding) in &client.bindings {
            let verb = match self.group.jwt_bindings.get(role).filter(|row| row.client == client.name) {
                Some(row) if row.binding == *binding => continue,
                Some(_) => Verb::Change,
                None => Verb::Create,
            };
            let change = HttpLoginChange::Bind(role.clone(), Box::new(binding.clone()));
            let shown = verb.of(KIND, role, format!("client {}, {binding}", client.name));
            self.manage(shown, ManagementChange::HttpLogin(client.name.clone(), change));
        }
        Ok(())
    }

    /// The bindings of a client that the file lacks.
    pub(super) fn end_bindings(&mut self, client: &Name, declared: &Bindings) {
        let group = self.group;
        for (role, _) in group
            .jwt_bindings
            .iter()
            .filter(|(role, row)| row.client == *client && !declared.contains_key(*role))
        {
            let change = ManagementChange::HttpLogin(client.clone(), HttpLoginChange::Unbind(role.clone()));
            self.manage(Verb::Remove.of(KIND, role, format!("client {client}")), change);
        }
    }
}
