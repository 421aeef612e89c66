// The cluster that scripts/console started.

import { execFile } from 'node:child_process';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import kafkajs from 'kafkajs';

export const PATIENCE_MS = 60_000;

/** @param {string} name */
export function setting(name) {
  const value = process.env[name];
  if (value === undefined) throw new Error(`${name} is not set; run this through scripts/console`);
  return value;
}

/** @param {number} broker @param {'native' | 'admin' | 'kafka'} listener */
export function address(broker, listener) {
  return `127.0.0.1:${Number(setting('CLUSTER_PORT')) + 10 * broker + { native: 0, admin: 2, kafka: 3 }[listener]}`;
}

/** Another of the three brokers. @param {number} broker */
export function neighbour(broker) {
  return broker % 3 + 1;
}

/** @param {string} program @param {string[]} args @param {string | Buffer} [input] */
export async function run(program, args, input) {
  const running = promisify(execFile)(program, args, { timeout: 2 * PATIENCE_MS, maxBuffer: 1 << 26 });
  running.child.stdin?.end(input);
  return (await running).stdout;
}

/** @param {number} broker @param {string[]} args @param {string | Buffer} [input] */
export function ringfence(broker, args, input) {
  return run(`${setting('PROGRAMS')}/ringfence`, [...args, '--bootstrap', address(broker, 'native')], input);
}

/**
 * @param {number} broker @param {string} clientId @param {(producer: import('kafkajs').Producer) => Promise<unknown>} body
 */
export async function withProducer(broker, clientId, body) {
  const kafka = new kafkajs.Kafka({ clientId, brokers: [address(broker, 'kafka')], logLevel: kafkajs.logLevel.NOTHING, retry: { retries: 10 } });
  const producer = kafka.producer();
  await producer.connect();
  await body(producer).finally(() => producer.disconnect());
}

/** @param {'kill' | 'pause' | 'resume'} action @param {number} broker */
export function control(action, broker) {
  return run('scripts/cluster', ['--dir', setting('CLUSTER_DIR'), action, String(broker)]);
}

/**
 * @template {keyof import('./assets/api.js').Responses} Name
 * @param {number} broker @param {Name} name @param {Record<string, string>} query
 * @returns {Promise<import('./assets/api.js').Responses[Name]>}
 */
export async function api(broker, name, query = {}) {
  const response = await fetch(`http://${address(broker, 'admin')}/api/v1/${name}?${new URLSearchParams(query)}`);
  if (!response.ok) throw new Error(`${name}: status ${response.status}: ${await response.text()}`);
  return response.json();
}

/**
 * Repeats an attempt until it does not throw.
 * @template T @param {() => Promise<T>} attempt
 */
export async function eventually(attempt) {
  const deadline = Date.now() + PATIENCE_MS;
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
    await sleep(100);
  }
}
