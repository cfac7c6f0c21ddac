//! The table in docs/how-to/sites.md that says what two sites do in each state.

/// The names of the sites, and the indexes of their members.
pub const SITES: [(&str, [usize; 3]); 2] = [("paris", [0, 1, 2]), ("berlin", [3, 4, 5])];

const HEADER: &str = "| lost members | links | uses, `serve` | uses, `fence` | active-passive, `serve` | \
                      active-passive, `fence` | changes work in | address of paris | address of berlin |";

/// A state, and what is expected in it.
pub struct Row {
    /// The state in words.
    pub state: String,
    pub lost: Vec<usize>,
    pub links: Links,
    pub serving: Serving,
    /// The sites whose members accept changes.
    pub changes_at: Vec<usize>,
    /// The holder of each site's addresses.
    pub holders: [Option<usize>; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Links {
    Intact,
    /// The sites only reach the third place.
    CutBetweenSites {
        site_of_primary: usize,
    },
    /// This site, which had the primary, reaches nothing.
    SiteCutOff(usize),
}

/// Who executes the uses of the application in the first site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Serving {
    Site(usize),
    /// A single member of this site.
    OneAt(usize),
    Primary,
    Nobody,
}

/// The rows for a group with these options.
pub fn read(service_mode: &str, isolated_service: &str) -> Vec<Row> {
    let column = 2 * usize::from(service_mode == "active-passive") + usize::from(isolated_service == "fence");
    let lines =
        include_str!("../../../../docs/how-to/sites.md").lines().skip_while(|line| *line != HEADER).skip(2);
    let rows: Vec<Row> =
        lines.take_while(|line| line.starts_with('|')).map(|line| row(line, column)).collect();
    assert!(rows.len() > 5, "docs/how-to/sites.md lacks the table {HEADER}");
    rows
}

fn row(line: &str, column: usize) -> Row {
    let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
    let [lost, links, uses @ .., changes, first, second] = &cells[..] else { panic!("too short: {line}") };
    Row {
        state: format!("lost members: {lost}; links: {links}"),
        lost: list(lost).map(member).collect(),
        links: match (
            links.strip_prefix("cut between the sites, primary in "),
            links.strip_suffix(" is cut off"),
        ) {
            (Some(name), _) => Links::CutBetweenSites { site_of_primary: site(name) },
            (_, Some(name)) => Links::SiteCutOff(site(name)),
            _ if *links == "intact" => Links::Intact,
            _ => panic!("unknown state of the links: {links}"),
        },
        serving: match (uses[column], uses[column].strip_prefix("one in ")) {
            (_, Some(name)) => Serving::OneAt(site(name)),
            ("primary", _) => Serving::Primary,
            ("none", _) => Serving::Nobody,
            (name, _) => Serving::Site(site(name)),
        },
        changes_at: list(changes).map(site).collect(),
        holders: [first, second].map(|cell| list(cell).map(member).next()),
    }
}

fn list(cell: &str) -> impl Iterator<Item = &str> {
    cell.split(", ").filter(|word| *word != "none")
}

fn member(id: &str) -> usize {
    let number: Option<usize> = id.strip_prefix('m').and_then(|number| number.parse().ok());
    number.unwrap_or_else(|| panic!("unknown member: {id}")) - 1
}

fn site(name: &str) -> usize {
    SITES.iter().position(|(site, _)| *site == name).unwrap_or_else(|| panic!("unknown site: {name}"))
}
