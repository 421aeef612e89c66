// The kafkajs client of read.sh. Its consumers start only at a group's offsets, so each case has a group.
const { zstdDecompressSync } = require('zlib')
const { CompressionCodecs, CompressionTypes, Kafka, logLevel } = require('kafkajs')
const lz4 = require('lz4-napi')

CompressionCodecs[CompressionTypes.Snappy] = require('kafkajs-snappy')
CompressionCodecs[CompressionTypes.LZ4] = () => ({ decompress: lz4.decompressFrame })
CompressionCodecs[CompressionTypes.ZSTD] = () => ({ decompress: zstdDecompressSync })

const [bootstrap, topic, count, last, ...cases] = process.argv.slice(2)
const kafka = new Kafka({
  brokers: [bootstrap],
  connectionTimeout: 30000,
  retry: { retries: 10 },
  logLevel: logLevel.ERROR,
  logCreator: () => entry => console.error(entry.log),
})

/** @param {import('kafkajs').Admin} admin @param {string} name */
async function read(admin, name) {
  const [size, start] = name.split(':')
  const partitions = start.startsWith('@')
    ? await admin.fetchTopicOffsetsByTimestamp(topic, Number(start.slice(1)))
    : Array.from({ length: Number(count) }, (_, partition) => ({ partition, offset: start }))
  await admin.setOffsets({ groupId: name, topic, partitions })
  const consumer = kafka.consumer({ groupId: name, maxBytesPerPartition: Number(size), maxWaitTimeInMs: 10 })
  await consumer.connect()
  await consumer.subscribe({ topic })
  let unread = partitions.length
  await new Promise((resolve, reject) => {
    /** @type {import('kafkajs').EachMessageHandler} */
    const eachMessage = async ({ partition, message: { offset, key, value } }) => {
      console.log(`${name} ${partition} ${offset} ${key} ${value ?? 'NULL'}`)
      if (offset === last && --unread === 0) resolve(undefined)
    }
    consumer.run({ autoCommit: false, eachMessage }).catch(reject)
  })
  await consumer.disconnect()
}

async function main() {
  const admin = kafka.admin()
  await admin.connect()
  await Promise.all(cases.map(name => read(admin, name)))
  await admin.disconnect()
}

main()
