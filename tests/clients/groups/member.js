// member.js CLIENT BOOTSTRAP TOPIC: subscribes to TOPIC in the group CLIENT, and prints values until SIGTERM.
const { Kafka, logLevel } = require('kafkajs')

async function main([groupId, bootstrap, topic]) {
  const logCreator = () => ({ log }) => console.error(log)
  const kafka = new Kafka({ brokers: bootstrap.split(','), logLevel: logLevel.WARN, logCreator })
  const consumer = kafka.consumer({ groupId, sessionTimeout: 10000, heartbeatInterval: 1000 })
  process.on('SIGTERM', () => consumer.disconnect().then(() => process.exit()))
  await consumer.connect()
  await consumer.subscribe({ topic, fromBeginning: true })
  await consumer.run({ eachMessage: async ({ message }) => console.log(String(message.value)) })
}

main(process.argv.slice(2))
