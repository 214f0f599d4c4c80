//! The program behind `cargo xtask bench`.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    std::process::exit(concur_bench_suites::main());
}
