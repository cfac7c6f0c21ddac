//! Grants that name keys, rings and values hold in the library, in the module and at the KMIP port.

use crate::kmip::script::KmipGroup;
use keyraft::blocking::Group;
use keyraft::{ClientRole, ConnectOptions, Error, GrantScope, KeySpec};
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::commands::run_json;
use std::time::Duration;

fn scope(entries: &str) -> GrantScope {
    GrantScope::new(&Vec::from_iter(entries.split(' '))).expect("is valid")
}

fn add(root: &Group, name: &str, role: ClientRole, entries: &str) -> Result<Group, Error> {
    let new = root.admin().add_scoped_client(name, "default", role, scope(entries))?;
    root.admin().set_certificate_login(name, true)?;
    Group::connect_with(new.connect_options().pin(""))
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Error>, part: &str) {
    match result.map(drop) {
        Err(Error::Refused(text)) if text.contains("does not allow") && text.contains(part) => {}
        other => panic!("'{part}' is not refused: {other:?}"),
    }
}

fn one_encrypts_and_another_decrypts(root: &Group) -> Result<(), Error> {
    let original = root.key_ring("orders", KeySpec::aes(256))?;
    root.key_ring("cards", KeySpec::aes(256))?;
    let shop = add(root, "shop", ClientRole::User, "ring:orders=encrypt")?;
    let billing = add(root, "billing", ClientRole::Officer, "ring:orders=decrypt,manage ring:new=manage")?;
    let (encrypting, decrypting) = (shop.find_key_ring("orders")?, billing.find_key_ring("orders")?);
    // The longer one is streamed.
    for data in [vec![7; 10], vec![7; 1_100_000]] {
        let ciphertext = encrypting.encrypt(&data, b"context")?;
        assert_ne!(encrypting.encrypt(&data, b"context")?, ciphertext);
        assert!(*decrypting.decrypt(&ciphertext, b"context")? == data);
        assert_refused(encrypting.decrypt(&ciphertext, b"context"), "ring:orders=decrypt");
        assert_refused(decrypting.encrypt(&data, b""), "ring:orders=encrypt");
    }
    assert_refused(shop.find_key_ring("cards"), "'cards'");
    assert_refused(billing.key_ring("third", KeySpec::aes(256)), "'third'");
    let reader = add(root, "reader", ClientRole::Officer, "ring:cards=decrypt")?;
    assert_refused(reader.find_key_ring("cards")?.rotate(), "ring:cards=manage");
    assert_refused(shop.values().get("orders"), "values:orders=read");

    billing.key_ring("new", KeySpec::aes(256))?;
    assert_eq!(decrypting.rotate()?, original.current()?);
    let of_new_version = shop.find_key_ring("orders")?.encrypt(b"later", b"")?;
    assert_eq!(*decrypting.decrypt(&of_new_version, b"")?, b"later");
    assert!(shop.keys()?.iter().all(|key| key.label().starts_with("key-ring/orders/")));
    Ok(())
}

fn values_stay_within_their_prefixes(root: &Group) -> Result<(), Error> {
    let (all, life) = (root.values(), Duration::from_secs(60));
    let own = add(
        root,
        "app",
        ClientRole::Officer,
        "values:app/=read values:app/state/=write values:inbox/=write",
    )?;
    let (values, mut watch) = (own.values(), own.values().watch_from_now("")?);
    for name in ["a", "app/1", "app/2", "db", "inbox/1"] {
        all.put(name, "first")?;
    }
    all.put("db", "second")?;
    all.delete("a")?;
    values.put("inbox/1", "second")?;
    values.txn().require_present("app/1").put("app/state/1", "own").commit()?;
    let names = ["app/1", "app/2", "app/state/1"];
    assert_eq!(values.names("")?, names);
    assert_eq!(values.prefix("").limit(2).read()?.values.len(), 2);
    for name in names {
        assert_eq!(watch.recv()?.name, name);
    }
    assert_refused(values.get("inbox/1"), "values:inbox/1=read");
    assert_refused(values.history("db"), "values:db=read");
    assert_refused(values.watch_from_now("db"), "values:db=read");
    assert_refused(values.put("app/1", "other"), "values:app/1=write");
    assert_refused(values.txn().require_present("db").put("inbox/2", "").commit(), "values:db=read");
    assert_refused(values.txn().put("inbox/2", "").delete("db").commit(), "values:db=write");
    assert_refused(values.try_lock("db", life), "=write");
    values.try_lock("app/state/leader", life)?.expect("is free").release()?;
    assert!(own.keys()?.is_empty());

    // What was replaced before a widening stays hidden, and a lease from before a narrowing deletes nothing.
    let lease = values.lease(life)?;
    lease.put("inbox/leased", "stays")?;
    root.admin().grant_scope("app", "default", ClientRole::Officer, scope("values:db=read,write"))?;
    assert_eq!(values.get("db")?.expect("exists").data(), b"second");
    assert!(values.get_version("db", 1)?.is_none() && all.get_version("db", 1)?.is_some());
    let _ = lease.end();
    assert!(all.get("inbox/leased")?.is_some());
    assert_refused(values.get("app/1"), "values:app/1=read");
    Ok(())
}

#[tokio::test]
async fn scope_holds_on_every_interface() -> Result<(), Error> {
    let kmip = KmipGroup::form(&[Embedded, SoftHsm], "", &[]).await;
    run_json(&kmip.group, "operator add root --out root").await;
    let root = Group::connect_with(ConnectOptions::new().operator(kmip.group.path("root"))?)?;
    one_encrypts_and_another_decrypts(&root)?;
    values_stay_within_their_prefixes(&root)?;
    kmip.run("kmip_scopes.py", &[]);
    Ok(())
}
