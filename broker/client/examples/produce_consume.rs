//! Produces and consumes with the client library: `produce_consume [HOST:PORT]`, the native address of a running broker.

use std::error::Error;
use std::time::UNIX_EPOCH;

use ringfence_client::{
    Client, ClientConfig, Consumer, ConsumerConfig, NewTopic, OutgoingRecord, Producer, ProducerConfig,
    StartAt,
};

async fn run(bootstrap: &str) -> Result<(), Box<dyn Error>> {
    let client = Client::connect(ClientConfig::new(bootstrap)).await?;
    let name = format!("example-{}", UNIX_EPOCH.elapsed()?.as_millis());
    client
        .create_topic(NewTopic {
            name: name.clone(),
            ..NewTopic::default()
        })
        .await?;
    let partition = client.topic(&name).await?.partition(0);

    let sent = ["one", "two", "three"];
    let producer = Producer::new(&client, ProducerConfig::default()).await?;
    for value in sent {
        let record = OutgoingRecord {
            value: Some(value.as_bytes()),
            ..OutgoingRecord::default()
        };
        producer.send(partition, record).await?;
    }
    producer.flush().await?;

    let mut consumer = Consumer::new(&client, ConsumerConfig::default());
    consumer.assign(partition, StartAt::Beginning).await?;
    let mut received = Vec::new();
    while received.len() < sent.len() {
        for record in consumer.next().await?.records() {
            received.push(String::from_utf8(record?.value.unwrap_or_default().to_vec())?);
        }
    }
    assert_eq!(received, sent);
    println!("received {received:?}");
    Ok(client.delete_topic(&name).await?)
}

fn main() -> Result<(), Box<dyn Error>> {
    let bootstrap = std::env::args()
        .nth(1)
        .unwrap_or_else(|| "127.0.0.1:9192".to_owned());
    ringfence_client::executor::run(run(&bootstrap))?
}
