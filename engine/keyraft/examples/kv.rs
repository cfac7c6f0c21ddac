//! `kv put|get|list|increment|watch NAME SOCKET...` keeps small secrets. `put` reads standard input. For `list` and
//! `watch`, NAME is a prefix. `increment` loses no update, however many programs run it at once.

use keyraft::{Value, blocking::Group};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let usage = "usage: kv put|get|list|increment|watch NAME SOCKET...";
    let (command, name) = std::env::args().nth(1).zip(std::env::args().nth(2)).ok_or(usage)?;
    let values = Group::connect(std::env::args().skip(3))?.values();
    let text = |value: &Value| String::from_utf8_lossy(value.data()).into_owned();
    match command.as_str() {
        "put" => _ = values.put(&name, std::io::read_to_string(std::io::stdin())?)?,
        "get" => print!("{}", text(&values.get(&name)?.ok_or("there is no such value")?)),
        "list" => values.names(&name)?.iter().for_each(|name| println!("{name}")),
        "increment" => {
            let number =
                |old: Option<&[u8]>| String::from_utf8_lossy(old.unwrap_or(b"0")).trim().parse::<u64>();
            let new = values.try_update(&name, |old| number(old).map(|old| (old + 1).to_string()))??;
            println!("{}", text(&new));
        }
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
