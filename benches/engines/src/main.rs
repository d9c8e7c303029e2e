//! Compares storage engines under Quorate's state machine (docs/benchmarks/engines.md).
//!
//! `cargo run --release -- [speed] [power] [ours] [lsm-tree] [redb] [KEYS...]`; what is not named
//! means all. `TMPDIR` says which disk. Linux only.

mod power;
mod speed;
mod stores;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let chosen = |all: &[&'static str]| {
        let named =
            Vec::from_iter(all.iter().copied().filter(|it| args.iter().any(|arg| arg == it)));
        if named.is_empty() { all.to_vec() } else { named }
    };
    let (parts, engines) = (chosen(&["speed", "power"]), chosen(&stores::NAMES));
    let mut sizes: Vec<u64> = args.iter().filter_map(|arg| arg.parse().ok()).collect();
    if sizes.is_empty() {
        sizes = vec![10_000, 1_000_000];
    }
    if parts.contains(&"speed") {
        println!("{}", speed::HEAD);
        for keys in sizes {
            engines.iter().for_each(|engine| speed::run(engine, keys));
        }
    }
    if parts.contains(&"power") {
        println!("\n{}", power::HEAD);
        engines.iter().for_each(|engine| power::run(engine));
    }
}
