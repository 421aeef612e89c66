// The copier of kafkajs; see copier.sh.
const { existsSync } = require('node:fs')
const { setTimeout: sleep } = require('node:timers/promises')
const { Kafka, logLevel } = require('kafkajs')

const [SOURCE, PARTITIONS, BATCH, OPEN_MS] = ['numbers', 3, 5, 50]
const [client, bootstrap, until] = process.argv.slice(2)
const logCreator = () => ({ log }) => console.error(JSON.stringify(log))
// The consumer looks for a new coordinator only after its retries, and then waits for its old session to expire.
const retry = { initialRetryTime: 50, maxRetryTime: 200 }
const kafka = new Kafka({ brokers: bootstrap.split(','), logLevel: logLevel.WARN, logCreator, retry })
const consumer = kafka.consumer({ groupId: client, maxBytesPerPartition: 1000, maxWaitTimeInMs: 100, sessionTimeout: 6000,
  heartbeatInterval: 500, retry })
const admin = kafka.admin()
let producer
let transaction
let transactions = 0
let position = '0'

const transform = ({ value }) => ({ value: String(2 * Number(value)), partition: Number(value) % PARTITIONS })

const isRetriable = error => error.retriable || (error.cause && isRetriable(error.cause))

async function committedOffset() {
  const [{ partitions }] = await admin.fetchOffsets({ groupId: client, topics: [SOURCE] })
  return String(Math.max(0, partitions[0].offset))
}

// When one broker fails a send, kafkajs repeats the requests still in flight to the others, under new sequence numbers.
async function sendByPartition(all) {
  for (let index = 0; index < PARTITIONS; index++) {
    const messages = all.filter(({ partition }) => partition === index)
    if (messages.length > 0) await transaction.send({ topic: client, messages })
  }
}

// Runs one transaction, and returns the offset to go on from.
async function copy(records) {
  const last = records.at(-1)
  const offset = String(Number(last.offset) + 1)
  await sendByPartition(records.map(transform))
  await transaction.sendOffsets({ consumerGroupId: client, topics: [{ topic: SOURCE, partitions: [{ partition: 0, offset }] }] })
  await sleep(OPEN_MS)
  if (++transactions % 3 === 0) {
    await transaction.abort()
    transaction = await producer.transaction()
    return committedOffset()
  }
  await transaction.commit()
  console.log(String(last.value))
  if (existsSync(until)) process.exit()
  transaction = await producer.transaction()
  return offset
}

// A producer's first transaction begins once its predecessor's has ended, so the committed offset is stable then.
async function startProducer() {
  await producer?.disconnect()
  producer = kafka.producer({ transactionalId: client, maxInFlightRequests: 1 })
  await producer.connect()
  transaction = await producer.transaction()
}

// kafkajs repeats neither EndTxn nor AddOffsetsToTxn, and cannot go on after a failed EndTxn. Only retriable errors are expected.
function recover(error) {
  console.error(error)
  if (!isRetriable(error)) process.exit(1)
  return sleep(OPEN_MS).then(startProducer).then(committedOffset).catch(recover)
}

async function eachBatch({ batch }) {
  // After a rebalance kafkajs does not wait for stable offsets, so it may return to those before the last commit.
  const records = batch.messages.filter(({ offset }) => Number(offset) >= Number(position)).slice(0, BATCH)
  if (records.length > 0) position = await copy(records).catch(recover)
  consumer.seek({ topic: SOURCE, partition: 0, offset: position })
}

async function main() {
  await Promise.all([startProducer().catch(recover), consumer.connect(), admin.connect()])
  await consumer.subscribe({ topic: SOURCE, fromBeginning: true })
  await consumer.run({ autoCommit: false, eachBatchAutoResolve: false, eachBatch })
}

main()
