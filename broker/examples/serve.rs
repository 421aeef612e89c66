//! Runs a broker inside a program, until SIGTERM or SIGINT.
//!
//! `cargo run -p ringfence-broker --example serve -- ./data`

use std::error::Error;

use ringfence_broker::config::{Config, Layer};
use ringfence_broker::shell::runtime::serve;

fn main() -> Result<(), Box<dyn Error>> {
    let directory = std::env::args().nth(1).ok_or("name a data directory")?;
    let settings = Layer::flags(vec![("log.dirs".to_owned(), directory)]);
    let config = Config::from_layers(&[settings])?;
    Ok(serve(&config, None)?)
}
