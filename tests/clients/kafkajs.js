// Runs kafkajs against brokers: the checks of suite.py, as far as it has them.
//
// Its consumers cannot assign partitions, so most records are read through the cluster object that they are made of.

const { randomBytes } = require('crypto')
const { existsSync, readFileSync } = require('fs')
const { isDeepStrictEqual, parseArgs } = require('util')
const { zstdCompressSync, zstdDecompressSync } = require('zlib')
const { CompressionCodecs, CompressionTypes, ConfigResourceTypes, Kafka, logLevel } = require('kafkajs')
const Cluster = require('kafkajs/src/cluster')
const socketFactory = require('kafkajs/src/network/socketFactory')
const lz4 = require('lz4-napi')
const snappy = require('kafkajs-snappy')

CompressionCodecs[CompressionTypes.Snappy] = snappy
CompressionCodecs[CompressionTypes.LZ4] = () => ({
  compress: encoder => lz4.compressFrame(encoder.buffer),
  decompress: buffer => lz4.decompressFrame(buffer),
})
CompressionCodecs[CompressionTypes.ZSTD] = () => ({
  compress: encoder => zstdCompressSync(encoder.buffer),
  decompress: buffer => zstdDecompressSync(buffer),
})

const { values: options } = parseArgs({
  options: {
    bootstrap: { type: 'string' },
    phase: { type: 'string', default: 'all' },
    prefix: { type: 'string' },
    until: { type: 'string' },
  },
})
const CHECK_SECONDS = 150
const LOAD_SECONDS = 600
const LOAD_PARTITIONS = 3
const KEPT = 150
const CODECS = ['None', 'GZIP', 'Snappy', 'LZ4', 'ZSTD']

const brokers = options.bootstrap.split(',')
// The default of one second is too short for a loaded machine, and not every call here is retried.
const connection = { brokers, connectionTimeout: 30000, authenticationTimeout: 30000, ...security(process.env.SUITE_CONF) }
const kafka = new Kafka({ ...connection, logLevel: logLevel.NOTHING, retry: { initialRetryTime: 50, retries: 8 } })
const admin = kafka.admin()
// Only this way round does an error come at once.
const strict = kafka.admin({ retry: { retries: 0 } })
const cluster = new Cluster({
  ...connection,
  logger: kafka.logger(),
  socketFactory: socketFactory(),
  metadataMaxAge: 300000,
})
const producers = new Map()
let failed = false

const name = topic => `${options.prefix}-kafkajs-${topic}`
const sleep = milliseconds => new Promise(resolve => setTimeout(resolve, milliseconds))

/** TLS and SASL from a file of librdkafka settings; nothing without one. */
function security(path) {
  if (!path) return {}
  const settings = Object.fromEntries(readFileSync(path, 'utf8').split('\n').map(line => line.split(/=(.*)/)))
  return {
    ssl: { ca: readFileSync(settings['ssl.ca.location']) },
    sasl: { mechanism: settings['sasl.mechanism'], username: settings['sasl.username'], password: settings['sasl.password'] },
  }
}

/** Prints a line for what `run` does, in limited time. */
async function check(title, run, seconds = CHECK_SECONDS) {
  let timer
  const late = new Promise((_, reject) => {
    timer = setTimeout(() => reject(new Error(`no end after ${seconds} s`)), seconds * 1000)
  })
  try {
    await Promise.race([run(), late])
    console.log(`ok kafkajs/${title}`)
  } catch (error) {
    failed = true
    console.log(`not ok kafkajs/${title}: ${error.name}: ${error.message}`.replace(/\s+/g, ' '))
  }
  clearTimeout(timer)
}

/** A check that a call fails with one error of the protocol. */
function refused(title, type, run) {
  return check(`refused-${title}`, async () => {
    let came
    try {
      came = short(await run())
    } catch (error) {
      if (typeOf(error) === type) return
      came = `${error.name}: ${error.message}`
    }
    throw new Error(`${type} should come, but ${came}`)
  })
}

/** The protocol's name of an error, wherever the client put it. */
function typeOf(error) {
  if (error.type) return error.type
  const inner = [error.cause, ...(error.errors || []), ...(error.partitions || []).map(one => one.error)]
  return inner.filter(one => one && one !== error).map(typeOf).find(type => type) || ''
}

function short(thing) {
  const text = JSON.stringify(thing) || String(thing)
  return text.length < 300 ? text : `${text.slice(0, 200)} ... ${text.slice(-80)}`
}

function equal(came, expected, what) {
  if (isDeepStrictEqual(came, expected)) return
  if (Array.isArray(came) && Array.isArray(expected)) {
    equal(came.length, expected.length, `the length of ${what}`)
    came.forEach((one, place) => equal(one, expected[place], `${what}, at ${place},`))
  }
  throw new Error(`${what} should be ${short(expected)}, but is ${short(came)}`)
}

/** Creates a topic and waits until the brokers know it; whether it is new. */
async function create(topic, numPartitions = 1, configs = {}, replicationFactor = 1) {
  const configEntries = Object.entries(configs).map(([name, value]) => ({ name, value }))
  const topics = [{ topic, numPartitions, replicationFactor, configEntries }]
  const created = await admin.createTopics({ topics, waitForLeaders: false })
  while ((await partitions(topic)) !== numPartitions) await sleep(20)
  return created
}

/** The number of partitions of a topic; 0 when the broker does not know it yet. */
async function partitions(topic) {
  try {
    const { topics } = await admin.fetchTopicMetadata({ topics: [topic] })
    return topics[0].partitions.length
  } catch (error) {
    if (typeOf(error) === 'UNKNOWN_TOPIC_OR_PARTITION') return 0
    throw error
  }
}

async function producer(idempotent) {
  if (!producers.has(idempotent)) {
    producers.set(idempotent, kafka.producer({ idempotent, createPartitioner: () => ({ message }) => message.partition }))
    await producers.get(idempotent).connect()
  }
  return producers.get(idempotent)
}

/** Writes records as one batch and returns the offset of the first. */
async function write(topic, partition, records, { codec = 'None', idempotent = true, acks = -1 } = {}) {
  const messages = records.map(record => ({ ...record, partition }))
  const compression = CompressionTypes[codec]
  const [answer] = await (await producer(idempotent)).send({ topic, messages, compression, acks })
  return answer && Number(answer.baseOffset)
}

/** One answer to a fetch from an offset, from the leader of a partition that exists. */
async function fetch(topic, partition, offset, exists = partition) {
  await cluster.connect()
  await cluster.addTargetTopic(topic)
  const [nodeId] = Object.keys(cluster.findLeaderForPartitions(topic, [exists]))
  const broker = await cluster.findBroker({ nodeId })
  const partitions = [{ partition, fetchOffset: String(offset), maxBytes: 1 << 20, currentLeaderEpoch: -1 }]
  const { responses } = await broker.fetch({ maxWaitTime: 50, topics: [{ topic, partitions }] })
  return responses[0].partitions[0]
}

/** Reads from an offset to the end. */
async function read(topic, partition, offset) {
  const found = []
  for (;;) {
    const answer = await fetch(topic, partition, offset)
    // A compressed batch comes whole, also when the offset is within it.
    const fresh = answer.messages.filter(message => Number(message.offset) >= offset)
    if (fresh.length === 0) {
      equal(offset, Number(answer.highWatermark), 'the end')
      return found
    }
    found.push(...fresh.map(asFound))
    offset = Number(fresh[fresh.length - 1].offset) + 1
  }
}

const endOf = found => (found.length === 0 ? 0 : found[found.length - 1][0] + 1)

/** Starts a consumer of a topic. What is returned waits until it has read all partitions up to an offset, and ends it. */
async function follow(topic, partitions) {
  const found = Array.from({ length: partitions }, () => [])
  const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 50 })
  let crash
  consumer.on(consumer.events.CRASH, ({ payload }) => { crash = payload.restart ? crash : payload.error })
  await consumer.subscribe({ topic, fromBeginning: true })
  const eachBatch = async ({ batch: { partition, messages } }) => {
    // When a leader changes, it may ask the new one for what the old one is just answering.
    const fresh = messages.filter(({ offset }) => Number(offset) >= endOf(found[partition]))
    found[partition].push(...fresh.map(({ offset, value }) => [Number(offset), String(value)]))
  }
  await consumer.run({ eachBatch })
  return async end => {
    while (found.some(one => endOf(one) < end)) {
      if (crash) throw crash
      await sleep(20)
    }
    await consumer.disconnect()
    return found
  }
}

function asFound({ offset, key, value, headers, timestamp }) {
  return { offset: Number(offset), key, value, headers: { ...headers }, timestamp }
}

function numbered(records, first = 0) {
  return records.map((record, number) => ({ offset: first + number, ...record }))
}

/** One of each kind: empty is not null, names of headers repeat, bytes are any bytes. */
function samples(padding = 0) {
  const every = Buffer.from(Array.from({ length: 256 }, (_, byte) => byte))
  const time = Date.now()
  const bytes = text => Buffer.from(text)
  return [
    { key: bytes('key'), value: bytes('value' + '-'.repeat(padding)), headers: {}, timestamp: String(time) },
    { key: null, value: bytes(''), headers: {}, timestamp: String(time + 1) },
    { key: bytes(''), value: null, headers: {}, timestamp: String(time + 2) },
    { key: every, value: every, headers: { a: [bytes('1'), bytes('2')], 'gr\u00fc\u00df': every }, timestamp: String(time + 3) },
    { key: bytes('key'), value: bytes('more'), headers: { h: bytes('') }, timestamp: String(time) },
  ]
}

async function codec(codec, partition, idempotent) {
  const topic = name('codecs')
  const [first, second] = [samples(5000), samples()]
  equal(await write(topic, partition, first, { codec, idempotent }), 0, 'the first offset')
  equal(await write(topic, partition, second, { codec, idempotent }), 5, 'the next offset')
  equal(await read(topic, partition, 0), numbered([...first, ...second]), 'what was read')
  equal(await read(topic, partition, 7), numbered(second.slice(2), 7), 'what was read from within')
}

async function compressed() {
  const topic = name('small')
  await create(topic, 1, { 'max.message.bytes': '2000' })
  const wide = [{ key: null, value: Buffer.from('wide '.repeat(4000)), headers: {}, timestamp: String(Date.now()) }]
  for (const [number, codec] of CODECS.slice(1).entries()) {
    equal(await write(topic, 0, wide, { codec }), number, `the offset with ${codec}`)
  }
}

/** The client reads what the broker compressed, in several blocks. */
async function recompressed(codec) {
  const topic = name(`stores-${codec}`)
  await create(topic, 1, { 'compression.type': codec.toLowerCase().replace('none', 'uncompressed') })
  const wide = [{ key: null, value: Buffer.from('wide '.repeat(40000)), headers: {}, timestamp: String(Date.now()) }]
  equal(await write(topic, 0, wide, { codec: codec === 'None' ? 'GZIP' : 'None' }), 0, 'the offset')
  equal(await read(topic, 0, 0), numbered(wide), 'what was read')
}

async function acks() {
  const topic = name('acks')
  await create(topic)
  const records = samples()
  await write(topic, 0, records, { idempotent: false, acks: 0 })
  // Nobody says when these are there; the time limit of the check ends this.
  while ((await admin.fetchTopicOffsets(topic))[0].offset !== '5') await sleep(20)
  equal(await write(topic, 0, records, { idempotent: false, acks: 1 }), 5, 'the next offset')
  equal(await read(topic, 0, 0), numbered([...records, ...records]), 'what was read')
}

async function times() {
  const topic = name('times')
  await create(topic)
  const start = Date.now() - 60000
  for (const seconds of [10, 30, 20, 40]) {
    await write(topic, 0, [{ value: String(seconds), timestamp: String(start + 1000 * seconds) }])
  }
  for (const [seconds, offset] of [[0, '0'], [11, '1'], [20, '1'], [31, '3'], [41, '4']]) {
    const [found] = await admin.fetchTopicOffsetsByTimestamp(topic, start + 1000 * seconds)
    equal(found.offset, offset, `the first from ${seconds} s on`)
  }
}

/** More than is asked for at once, next to small ones. */
async function large() {
  const topic = name('large')
  await create(topic, 1, { 'max.message.bytes': '8388608' })
  const timestamp = String(Date.now())
  const records = [10, 3 << 20, 11].map(size => ({ key: null, value: randomBytes(size), headers: {}, timestamp }))
  for (const [number, record] of records.entries()) equal(await write(topic, 0, [record]), number, 'the offset')
  equal(await read(topic, 0, 0), numbered(records), 'what was read')
}

/** Each call writes to all partitions, and one consumer reads them all. */
async function manyPartitions() {
  const [topic, count, each] = [name('many'), 40, 5]
  await create(topic, count)
  const expected = Array.from({ length: count }, () => [])
  for (let number = 0; number < each; number++) {
    const messages = expected.map((_, partition) => ({ partition, value: `${number} of ${partition}` }))
    await (await producer(true)).send({ topic, messages, acks: -1 })
    messages.forEach(({ partition, value }) => expected[partition].push([number, value]))
  }
  const followed = await follow(topic, count)
  equal(await followed(each), expected, 'what was read')
  const ends = (await admin.fetchTopicOffsets(topic)).map(({ high }) => high)
  equal(ends, Array(count).fill(String(each)), 'the ends')
}

async function adminCalls() {
  const topic = name('admin')
  equal(await create(topic, 2, { 'retention.ms': '3600000' }), true, 'whether it was created')
  equal(await create(topic, 2), false, 'whether it was created again')
  equal((await admin.listTopics()).includes(topic), true, 'whether it is listed')
  const cluster = await admin.describeCluster()
  equal(cluster.brokers.some(({ nodeId }) => nodeId === cluster.controller), true, 'whether the controller is a broker')
  const resources = [{ type: ConfigResourceTypes.TOPIC, name: topic, configNames: ['retention.ms'] }]
  const { configEntries } = (await admin.describeConfigs({ resources })).resources[0]
  equal(configEntries.map(({ configName, configValue }) => [configName, configValue]), [['retention.ms', '3600000']], 'settings')
  await admin.createPartitions({ topicPartitions: [{ topic, count: 4 }] })
  while ((await partitions(topic)) !== 4) await sleep(20)
  equal(await admin.listPartitionReassignments({ topics: [{ topic, partitions: [0] }] }), { topics: [] }, 'moves')
}

async function deleteRecords() {
  const topic = name('cut')
  await create(topic)
  const records = samples()
  await write(topic, 0, records)
  await admin.fetchTopicOffsets(topic)
  await admin.deleteTopicRecords({ topic, partitions: [{ partition: 0, offset: '3' }] })
  equal((await admin.fetchTopicOffsets(topic))[0].low, '3', 'the start')
  equal(await read(topic, 0, 3), numbered(records.slice(3), 3), 'what was read')
}

async function deleteTopic() {
  const topic = name('deleted')
  await create(topic)
  await admin.deleteTopics({ topics: [topic] })
  while ((await admin.listTopics()).includes(topic)) await sleep(20)
}

async function wrongCalls() {
  const [there, nowhere] = [name('admin'), name('nowhere')]
  await refused('large-record', 'MESSAGE_TOO_LARGE', () => write(name('small'), 0, [{ value: randomBytes(3000) }]))
  await refused('unknown-partition', 'UNKNOWN_TOPIC_OR_PARTITION', () => fetch(there, 77, 0, 0))
  await refused('offset-beyond-end', 'OFFSET_OUT_OF_RANGE', () => read(there, 0, 1000))
  await refused('deleted-offset', 'OFFSET_OUT_OF_RANGE', () => read(name('cut'), 0, 2))
  await refused('topic-name', 'INVALID_TOPIC_EXCEPTION', () => create(name('not valid!')))
  await refused('no-partitions', 'INVALID_PARTITIONS', () => create(nowhere, 0))
  await refused('too-many-replicas', 'INVALID_REPLICATION_FACTOR', () => create(nowhere, 1, {}, 99))
  await refused('unknown-setting', 'INVALID_CONFIG', () => create(nowhere, 1, { 'no.such.setting': '1' }))
  await refused('fewer-partitions', 'INVALID_PARTITIONS', () =>
    admin.createPartitions({ topicPartitions: [{ topic: there, count: 1 }] })
  )
  await refused('delete-beyond-end', 'OFFSET_OUT_OF_RANGE', async () => {
    await strict.fetchTopicOffsets(name('cut'))
    await strict.deleteTopicRecords({ topic: name('cut'), partitions: [{ partition: 0, offset: '99' }] })
  })
  await refused('delete-unknown-topic', 'UNKNOWN_TOPIC_OR_PARTITION', () => strict.deleteTopics({ topics: [nowhere] }))
}

async function everything() {
  await check('codec-topic', () => create(name('codecs'), 2 * CODECS.length))
  for (const [number, each] of CODECS.entries()) {
    await check(`${each.toLowerCase()}-idempotent`, () => codec(each, 2 * number, true))
    await check(each.toLowerCase(), () => codec(each, 2 * number + 1, false))
  }
  await check('compressed', compressed)
  for (const codec of CODECS) await check(`recompressed-${codec.toLowerCase()}`, () => recompressed(codec))
  await check('acks', acks)
  await check('times', times)
  await check('large', large)
  await check('many-partitions', manyPartitions)
  await check('admin', adminCalls)
  await check('delete-records', deleteRecords)
  await check('delete-topic', deleteTopic)
  await wrongCalls()
}

/** What belongs at an offset, so that two processes agree without a word. */
function kept(first, count) {
  return Array.from({ length: count }, (_, number) => {
    const offset = String(first + number)
    const [key, value] = [Buffer.from(offset), Buffer.from(`record ${offset}`.repeat(20))]
    return { key, value, headers: { o: key }, timestamp: String(1700000000000 + first + number) }
  })
}

async function writeKept() {
  await create(name('kept'), CODECS.length, { 'retention.ms': '-1' })
  for (const [partition, codec] of CODECS.entries()) {
    equal(await write(name('kept'), partition, kept(0, KEPT), { codec }), 0, 'the first offset')
  }
}

async function checkKept() {
  for (const [partition, codec] of CODECS.entries()) {
    const found = await read(name('kept'), partition, 0)
    const end = Math.max(found.length, KEPT)
    equal(found, numbered(kept(0, end)), `partition ${partition}`)
    equal(await write(name('kept'), partition, kept(end, 5), { codec }), end, 'the next offset')
    equal(await read(name('kept'), partition, end), numbered(kept(end, 5), end), 'what was written on')
  }
}

/**
 * Numbers to each partition while brokers are killed, one after the other, and a consumer that reads them meanwhile.
 *
 * Each partition has a call of its own: of one call for all, kafkajs forgets a partition whose new leader has answered already.
 */
async function load() {
  const topic = name('load')
  await create(topic, LOAD_PARTITIONS, { 'min.insync.replicas': '2' }, 3)
  const followed = await follow(topic, LOAD_PARTITIONS)
  // The same message is sent again until it is taken; the default gives up after five times.
  const retry = { initialRetryTime: 50, maxRetryTime: 1000, retries: 1000 }
  const steady = kafka.producer({ idempotent: true, retry, createPartitioner: () => ({ message }) => message.partition })
  await steady.connect()
  let sent = 0
  while (!existsSync(options.until) || sent < 100) {
    const number = sent
    const send = partition => steady.send({ topic, messages: [{ partition, value: String(number) }], acks: -1 })
    const answers = await Promise.all(Array.from({ length: LOAD_PARTITIONS }, (_, partition) => send(partition)))
    equal(answers.map(([answer]) => Number(answer.baseOffset)), Array(LOAD_PARTITIONS).fill(number), 'the offsets')
    sent++
    if (sent === 100) console.log('# kafkajs writes')
    await sleep(5)
  }
  return { sent, followed }
}

/** Reads a whole partition. The cluster object does not look for a new leader by itself, as a consumer would. */
async function readFromLeader(topic, partition) {
  for (;;) {
    try {
      return await read(topic, partition, 0)
    } catch (error) {
      if (typeOf(error) !== 'NOT_LEADER_FOR_PARTITION') throw error
      await sleep(50)
      await cluster.refreshMetadata()
    }
  }
}

async function checkLoad({ sent }) {
  const expected = loaded(sent)
  for (let partition = 0; partition < LOAD_PARTITIONS; partition++) {
    const found = await readFromLeader(name('load'), partition)
    equal(found.map(({ offset, value }) => [offset, String(value)]), expected, `partition ${partition}`)
  }
  console.log(`# kafkajs: ${sent * LOAD_PARTITIONS} records`)
}

async function checkFollowed({ sent, followed }) {
  const found = await followed(sent)
  found.forEach((one, partition) => equal(one, loaded(sent), `what was read of partition ${partition} while leaders changed`))
}

/** The offsets and values that belong in each partition. */
function loaded(sent) {
  return Array.from({ length: sent }, (_, number) => [number, String(number)])
}

async function main() {
  await Promise.all([admin.connect(), strict.connect()])
  if (options.phase === 'all') await everything()
  else if (options.phase === 'write') await check('write', writeKept)
  else if (options.phase === 'check') await check('kept', checkKept)
  else {
    let done = {}
    await check('load', async () => { done = await load() }, LOAD_SECONDS)
    await check('load-kept', () => checkLoad(done))
    await check('load-followed', () => checkFollowed(done))
  }
}

main()
  .catch(error => {
    failed = true
    console.log(`not ok kafkajs/start: ${error.message}`)
  })
  // Connections would keep the process.
  .finally(() => process.exit(failed ? 1 : 0))
