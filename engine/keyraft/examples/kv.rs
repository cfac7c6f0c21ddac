//! `kv put|get|list|increment|watch NAME SOCKET...` keeps small secrets. `put` reads standard input. For `list` and
//! `watch`, NAME is a prefix. `increment` loses no update, however many programs run it at once.

use keyraft::{Error, Value, blocking::Group};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let usage = "usage: kv put|get|list|increment|watch NAME SOCKET...";
    let (command, name) = std::env::args().nth(1).zip(std::env::args().nth(2)).ok_or(usage)?;
    let values = Group::connect(std::env::args().skip(3))?.values();
    let text = |value: &Value| String::from_utf8_lossy(value.data()).into_owned();
    match command.as_str() {
        "put" => _ = values.put(&name, std::io::read_to_string(std::io::stdin())?)?,
        "get" => print!("{}", text(&values.get(&name)?.ok_or("there is no such value")?)),
        "list" => values.names(&name)?.iter().for_each(|name| println!("{name}")),
        "increment" => loop {
            let old = values.get(&name)?.ok_or("put a number first")?;
            let new = text(&old).trim().parse::<u64>()? + 1;
            match values.put_if(&name, new.to_string(), old.revision()) {
                Err(Error::ConditionFailed { .. }) => continue,
                written => break written.map(|_| println!("{new}"))?,
            }
        },
        "watch" => {
            let listing = values.list(&name)?;
            listing.values.iter().for_each(|value| println!("{} = {}", value.name(), text(value)));
            let mut watch = values.watch(&name, listing.revision)?;
            loop {
                let change = watch.recv()?;
                println!("{} = {}", change.name, change.value.as_ref().map_or("(deleted)".into(), text));
            }
        }
        _ => return Err(usage.into()),
    }
    Ok(())
}
