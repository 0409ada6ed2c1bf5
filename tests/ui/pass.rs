//! Each file in `pass` must compile and run. They are doctests, which use the dependencies that the workspace has
//! built: trybuild would build them again, and could no longer check the other cases all at once.

macro_rules! cases {
    ($($name:ident = $file:literal,)*) => {$(
        #[doc = concat!("````standalone_crate\n", include_str!(concat!("pass/", $file)), "````")]
        mod $name {}
    )*};
}

cases! {
    aliases = "aliases.rs",
    allow_pool = "allow-pool.rs",
    arguments_spawn = "arguments-spawn.rs",
    arguments_together = "arguments-together.rs",
    arguments = "arguments.rs",
    attributes = "attributes.rs",
    crate_path = "crate-path.rs",
    effects = "effects.rs",
    errors = "errors.rs",
    generics = "generics.rs",
    harmless_neighbours = "harmless-neighbours.rs",
    methods = "methods.rs",
    patterns = "patterns.rs",
    pool_in_a_trait = "pool-in-a-trait.rs",
    signatures = "signatures.rs",
    spawn = "spawn.rs",
    windows = "windows.rs",
}
