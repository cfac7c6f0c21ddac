//! The `keyraft` binary.

use std::ffi::c_long;

/// Only the program chooses an allocator. The module and the library use that of their host.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The kernel takes locked memory back only when it is unmapped, and mimalloc never unmaps an arena. So larger blocks,
/// such as those of a PIN's hash or of a long decryption, get mappings of their own.
const ARENA_BLOCK_MAX_KIB: c_long = 8 * 1024;

fn main() -> std::process::ExitCode {
    mimalloc::option_set(mimalloc::sys::mi_option_arena_max_object_size, ARENA_BLOCK_MAX_KIB);
    keyraft_node::run::main()
}
