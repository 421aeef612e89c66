//! The Rust names that the manual shows, by the paths that it shows.

use std::net::TcpListener;

use ringfence_broker::config::{Config, ConfigError, Layer};
use ringfence_broker::shell::runtime::{ServeError, serve};
use ringfence_client::{Client, ClientConfig, Consumer, ConsumerConfig, Producer, ProducerConfig, executor};

#[expect(unused_imports, reason = "only their paths are promised here")]
use ringfence_engine::{
    Batch, EngineStats, LogStatus, Options, io::FileClass, io::fault, io::sim, io::uring::Driver,
    store::Outbox, store::Store,
};
use ringfence_engine::{Engine, EngineError, Fetched, LeaderEpoch, LogHandle, Offset, Pending};

const _: fn(&Config) -> Result<(), ServeError> = |config| serve(config, None);

#[test]
fn the_engine_has_its_names() -> Result<(), EngineError> {
    let directory = tempfile::tempdir().expect("a directory");
    let engine = Engine::open(&directory)?;
    let log: LogHandle = engine.log(0).wait()?;
    log.start_epoch(LeaderEpoch(1)).wait()?;
    let appended: Pending<Offset> = log.append(b"debit");
    let fetched: Fetched = log.read(appended.wait()?, 1 << 20).wait()?;
    assert_eq!(fetched.records().count(), 1);
    engine.close()
}

#[test]
fn the_broker_has_its_names() {
    let with = |key: &str, value: &str| -> Result<Config, ConfigError> {
        let settings = [("log.dirs", "data"), (key, value)];
        Config::from_layers(&[Layer::flags(
            settings.map(|(key, value)| (key.into(), value.into())).into(),
        )])
    };
    assert!(with("num.partitions", "3").is_ok());
    assert!(with("num.partitions", "many").is_err());

    // A port that was free a moment ago.
    let address = TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr());
    let config = ClientConfig::new(&address.expect("a port").to_string());
    let connected = executor::run(async {
        let client = Client::connect(config).await?;
        let _consumer = Consumer::new(&client, ConsumerConfig::default());
        Producer::new(&client, ProducerConfig::default()).await.map(drop)
    });
    assert!(connected.expect("a runtime").is_err());
}
