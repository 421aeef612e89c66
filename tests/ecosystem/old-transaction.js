// old-transaction.js BOOTSTRAP ID WRITABLE COPY: aborts a transaction that has written to one topic, and has tried the other.
// kafkajs has only the old protocol, which adds a partition with a request of its own.
const { Kafka, logLevel } = require('kafkajs')

const [bootstrap, transactionalId, writable, copy] = process.argv.slice(2)
const messages = [{ partition: 0, value: 'aborted' }]

async function main() {
  const producer = new Kafka({ brokers: bootstrap.split(','), logLevel: logLevel.ERROR }).producer({ transactionalId, maxInFlightRequests: 1 })
  await producer.connect()
  const transaction = await producer.transaction()
  // A transaction without partitions would be aborted without a request.
  await transaction.send({ topic: writable, messages })
  const answer = await transaction.send({ topic: copy, messages }).then(() => 'no error', (error) => error.type ?? error)
  console.log(`the copy answers ${answer}`)
  await transaction.abort()
  await producer.disconnect()
}

main().catch((error) => {
  console.error(error)
  process.exit(1)
})
