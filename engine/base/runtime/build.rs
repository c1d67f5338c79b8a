//! Sets `cfg(io_uring)` and `cfg(glommio)` for the targets on which these crates build. The
//! conditions are those of the dependencies in `Cargo.toml`.

const WITH_IO_URING: [&str; 5] = ["aarch64", "loongarch64", "powerpc64", "riscv64", "x86_64"];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(io_uring, glommio)");
    let target = |name| std::env::var(format!("CARGO_CFG_TARGET_{name}")).unwrap_or_default();
    if target("POINTER_WIDTH") == "64" && target("ENV") == "gnu" {
        println!("cargo::rustc-cfg=glommio");
    }
    if WITH_IO_URING.contains(&target("ARCH").as_str()) {
        println!("cargo::rustc-cfg=io_uring");
    }
}
