//! Link arguments of the module.

fn main() {
    // Some applications unload the module with dlclose and load it again. The thread-local state must still
    // be valid then.
    println!("cargo:rustc-cdylib-link-arg=-Wl,-z,nodelete");
    // Every PKCS#11 module has functions with the same names. This prevents another module in the same
    // process from replacing those in this module's function list.
    println!("cargo:rustc-cdylib-link-arg=-Wl,-Bsymbolic");
    // AWS-LC frees its memory with jemalloc's `sdallocx` if the process has that symbol. But a module that is
    // loaded with RTLD_DEEPBIND, as by OpenSSL's PKCS#11 provider, allocates with the C library. That crashes
    // programs with jemalloc, such as BIND in docs/how-to/recipes/bind.md. This renames the weak reference to one that
    // nothing defines, so that AWS-LC calls `free`.
    println!("cargo:rustc-cdylib-link-arg=-Wl,--wrap=sdallocx");
    println!("cargo:rerun-if-changed=build.rs");
}
