# Converts the lines "CRATE vVERSION [(PATH)]|LICENCE" of `cargo tree` to CycloneDX. Unlike `cargo metadata`, that
# command resolves the features of one package, so the module's list has nothing that only the program needs.
def component:
  (capture("^(?<name>\\S+) v(?<version>[^ |]+)(?<notes>[^|]*)\\|(?<licence>.+?)( \\(\\*\\))?$")
    // error("no crate with a licence: \(.)"))
  | {type: "library", name, version, licenses: [{expression: (.licence | gsub(" */ *"; " OR "))}]}
    # A package URL would claim that a crate of the workspace comes from crates.io.
    + if .notes | contains("(/") then {} else {purl: "pkg:cargo/\(.name)@\(.version | @uri)"} end;

[inputs | component] | {
  bomFormat: "CycloneDX",
  specVersion: "1.5",
  version: 1,
  metadata: {component: (.[0] + {name: $name, type: (if $name == "keyraft" then "application" else "library" end)})},
  components: (.[1:] | unique_by(.name, .version))
}
