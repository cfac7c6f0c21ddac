//! Reads counts from callgrind's profiles, and from valgrind's trace of system calls.

use crate::Fallible;
use std::collections::{BTreeMap, HashMap};

/// The entry points of glibc's allocator and of mimalloc, as callgrind's patterns. They are C functions, so link-time
/// optimization does not inline them as it does `__rust_alloc`.
pub const ALLOCATORS: [&str; 12] = [
    "malloc",
    "calloc",
    "realloc",
    "memalign",
    "posix_memalign",
    "aligned_alloc",
    "mi_malloc*",
    "mi_zalloc*",
    "mi_calloc*",
    "mi_realloc*",
    "mi_wmalloc*",
    "mi_wzalloc*",
];
/// These enter the kernel only under valgrind, which hides the vDSO.
const VDSO_CALLS: [&str; 4] = ["clock_gettime", "gettimeofday", "time", "getcpu"];
const SYNC_CALLS: [&str; 5] = ["fsync", "fdatasync", "sync_file_range", "syncfs", "msync"];

/// What is counted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Counter {
    /// Outside the token.
    Instructions,
    TokenInstructions,
    /// Outside the token.
    Allocations,
    TokenAllocations,
    SystemCalls,
    Syncs,
    /// The system calls with this name.
    SystemCall(String),
}

/// The value of each counter.
#[derive(Debug, Default)]
pub struct Counts(pub BTreeMap<Counter, f64>);

impl Counts {
    /// Zero for what has not occurred.
    pub fn get(&self, counter: &Counter) -> f64 {
        self.0.get(counter).copied().unwrap_or_default()
    }

    /// Adds a multiple of other counts.
    pub fn add_scaled(&mut self, other: &Self, factor: f64) {
        other.0.iter().for_each(|(counter, value)| self.add(counter.clone(), value * factor));
    }

    /// Adds a profile in which the name of an allocator's function is followed by its callers: `malloc'first'second`.
    pub fn add_profile(&mut self, profile: &str) -> Fallible<()> {
        let (mut names, mut caller, mut callee) = (HashMap::new(), "", "");
        let mut lines = profile.lines();
        while let Some(line) = lines.next() {
            match line.split_once(['=', ':']) {
                Some(("fn", name)) => caller = expand_name(&mut names, name)?,
                Some(("cfn", name)) => callee = expand_name(&mut names, name)?,
                Some(("calls", calls)) => {
                    let inclusive_cost = number(lines.next().unwrap_or_default(), 1)?;
                    self.add_calls(caller, callee, number(calls, 0)?, inclusive_cost);
                }
                Some(("totals", total)) => {
                    self.add(Counter::Instructions, number(total, 0)?);
                    return Ok(());
                }
                _ => {}
            }
        }
        Err("callgrind's profile is incomplete".into())
    }

    /// Adds the output of `--trace-syscalls`. A call that blocks has a second line, with `...` instead of its name.
    pub fn add_trace(&mut self, trace: &str) {
        for (_, call) in trace.split("SYSCALL[").skip(1).filter_map(|entry| entry.split_once(") ")) {
            let name = call.trim_start_matches("sys_").split([' ', '(', '[']).next().unwrap_or_default();
            if name != "..." && !VDSO_CALLS.contains(&name) {
                self.add(Counter::SystemCalls, 1.0);
                self.add(Counter::Syncs, SYNC_CALLS.contains(&name).into());
                self.add(Counter::SystemCall(name.into()), 1.0);
            }
        }
    }

    fn add_calls(&mut self, caller: &str, callee: &str, calls: f64, instructions: f64) {
        let mut stack = callee.split('\'');
        let function = stack.next().unwrap_or_default();
        if is_token_entry(function) && !is_token_entry(caller) {
            self.add(Counter::TokenInstructions, instructions);
            self.add(Counter::Instructions, -instructions);
        } else if is_allocator(function) && !stack.clone().any(is_allocator) {
            self.add(
                if stack.any(is_token_entry) { Counter::TokenAllocations } else { Counter::Allocations },
                calls,
            );
        }
    }

    fn add(&mut self, counter: Counter, value: f64) {
        *self.0.entry(counter).or_default() += value;
    }
}

/// A profile has `(7) name` at first, and then only `(7)`.
fn expand_name<'a>(names: &mut HashMap<&'a str, &'a str>, text: &'a str) -> Fallible<&'a str> {
    match text.split_once(' ') {
        Some((id, name)) => Ok(names.entry(id).or_insert(name)),
        None => Ok(names.get(text).ok_or("callgrind's profile uses an undefined name")?),
    }
}

/// A profile leaves out zeros at the end of a line.
fn number(line: &str, index: usize) -> Fallible<f64> {
    Ok(line.split_whitespace().nth(index).map_or(Ok(0.0), str::parse)?)
}

/// The PKCS#11 functions of the embedded token. They are called through a table, so they are not inlined.
fn is_token_entry(function: &str) -> bool {
    function.starts_with("kryoptic_lib::")
        && function.rsplit("::").next().is_some_and(|name| name.starts_with("fn_"))
}

fn is_allocator(function: &str) -> bool {
    ALLOCATORS
        .iter()
        .any(|name| name.strip_suffix('*').map_or(function == *name, |start| function.starts_with(start)))
}

#[cfg(test)]
mod tests {
    use super::Counter::*;
    use super::*;

    const PROFILE: &str = "events: Ir
fn=(1) serve
10 100
cfn=(2) kryoptic_lib::fns::signing::fn_sign
calls=2 152
+1 600
cfn=(3) mi_malloc_aligned'serve'main
calls=5 0
* 50
cfn=(2)
calls=1 152
+1 100
fn=(2)
cfn=(4) kryoptic_lib::fns::signing::fn_sign_final
calls=1 0
* 200
fn=(5) CRYPTO_realloc
cfn=(6) realloc'CRYPTO_realloc'kryoptic_lib::fns::signing::fn_sign'serve
calls=7 0
* 70
fn=(6)
cfn=(7) malloc'realloc'CRYPTO_realloc'kryoptic_lib::fns::signing::fn_sign'serve
calls=7 0
* 35
cfn=(8) malloc_consolidate
calls=1 0
* 5
totals: 850
";

    #[test]
    fn profile_is_split_at_the_token_and_nested_calls_count_once() {
        let mut counts = Counts::default();
        counts.add_profile(PROFILE).expect("is complete");
        let expected =
            [(Instructions, 150.0), (TokenInstructions, 700.0), (Allocations, 5.0), (TokenAllocations, 7.0)];
        assert_eq!(counts.0, expected.into());
    }

    #[test]
    fn damaged_profile_is_an_error() {
        for (old, new) in [("totals: 850", ""), ("fn=(6)\n", "fn=(9)\n"), ("calls=5", "calls=x")] {
            assert!(Counts::default().add_profile(&PROFILE.replace(old, new)).is_err(), "{old}");
        }
    }

    #[test]
    fn trace_counts_a_blocking_call_once_and_no_clock() {
        let mut counts = Counts::default();
        counts.add_trace(
            "SYSCALL[9,2](75) sys_fdatasync ( 12 ) --> [async] ...
             SYSCALL[9,1](228) sys_clock_gettime( 1, 0x1f )[sync] --> Success(0x0)
             SYSCALL[9,1](39) sys_getpid()[sync] --> Success(0x9)
             SYSCALL[9,2](75) ... [async] --> Success(0x0)",
        );
        let once = |name: &str| (SystemCall(name.into()), 1.0);
        assert_eq!(counts.0, [(SystemCalls, 2.0), (Syncs, 1.0), once("fdatasync"), once("getpid")].into());
    }
}
