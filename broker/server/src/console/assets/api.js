// The JSON API: its responses, and how to request them.

/**
 * @typedef {{offset: Maybe, lag: Maybe, in_flight: Maybe, redelivered: Maybe, reached_delivery_limit: Maybe}} Queue
 * @typedef {number | null} Maybe
 * @typedef {'ok' | 'warning' | 'critical'} Severity
 * @typedef {'no' | 'possibly' | 'yes'} Lost
 * @typedef {{topic: string, partition: number}} PartitionId
 * @typedef {{severity: Severity, title: string, detail: string, partitions: PartitionId[]}} Problem
 * @typedef {{total: number, newest: (PartitionId & {time_ms: number})[], known_since_ms: Maybe}} UncleanElections
 * @typedef {{shard: number, refuses_writes: string | null, partitions: number, leading: number, connections: number,
 *   produced_bytes_per_s: Maybe, fetched_bytes_per_s: Maybe, written_bytes_per_s: Maybe,
 *   drive: Maybe, drive_free_bytes: Maybe, owns_partitions: boolean, busy_percent: Maybe, hop_percent: Maybe,
 *   sync_mean_us: Maybe, sync_p99_us: Maybe, produce_stages: {stage: string, mean_us: number, p99_us: number}[]}} Shard
 * @typedef {{id: number, state: 'up' | 'unresponsive' | 'down', controller: boolean, address: string | null,
 *   kafka_address: string | null, rack: string | null, shards: Shard[], mode: 'drained' | 'decommissioning' | null,
 *   severity: Severity, problems: string[],
 *   replicas: Maybe, replica_bytes: Maybe, disk: {total_bytes: number, free_bytes: number} | null}} Broker
 * @typedef {{rebalancing: boolean, moves_running: number, moves_waiting: number, bytes_left: number, throttle: number,
 *   blocked: string | null}} Balancer
 * @typedef {Record<'bytes_in' | 'bytes_out' | 'requests' | 'errors' | 'throttled', number>} Counts
 * @typedef {{per_second: Counts, total: Counts}} Usage
 * @typedef {Usage & {topic?: string, client_id?: string, user?: string, address?: string, broker?: number}} TrafficRow
 * @typedef {{name: string, partitions: number, replicas: number, records: Maybe, bytes: Maybe, unhealthy: number,
 *   offline: number, damaged: number, severity: Severity}} Topic
 * @typedef {{partition: number, leader: Maybe, leader_epoch: number, replicas: number[], isr: number[], log_start: Maybe,
 *   last_stable_offset: Maybe, high_watermark: Maybe, log_end: Maybe, bytes: Maybe, severity: Severity, state: string}} Partition
 * @typedef {{epoch: number, start: number, end: number}} Epoch
 * @typedef {{log_start: number, high_watermark: number, durable_end: number, log_end: number, fenced: string | null,
 *   epochs: Epoch[]}} Log
 * @typedef {{broker: number, role: string, error: string | null, log: Log | null}} Replica
 * @typedef {{time_ms: number, text: string, cause: string | null}} Happening
 * @typedef {Happening & {kind: 'election' | 'isr', leader_epoch: number, unclean: boolean}} Change
 * @typedef {Happening & {kind: 'truncation', broker: number, from: number, to: number, epoch: Maybe,
 *   committed_lost: Lost}} Truncation
 * @typedef {{leader: Maybe, leader_epoch: number, isr: number[], verdict: {committed_lost: Lost, text: string},
 *   forgotten_epoch: Maybe, replicas: Replica[], events: (Change | Truncation)[]}} Epochs
 * @typedef {{encoding: 'utf-8' | 'base64', data: string, bytes: number, truncated: boolean}} Payload
 * @typedef {{offset: number, timestamp_ms: Maybe, key: Payload | null, value: Payload | null,
 *   header_count: number, headers: {key: Payload, value: Payload | null}[], visibility: 'visible' | 'aborted' | 'pending' | null}} LogRecord
 * @typedef {{id: string, state: string, type: string, lag: Maybe, topics: {topic: string, lag: Maybe}[]}} Group
 * @typedef {{id: string, state: string, producer_id: string, producer_epoch: number, age_ms: Maybe, timeout_ms: number,
 *   partition_count: number, partitions: PartitionId[]}} Transaction
 * @typedef {{kind: string, message: string}} Gap
 * @typedef {{name: string, partitions: number, source: string, state: string, severity: Severity, lag: Maybe, gaps: Gap[],
 *   complete_ago_ms: Maybe, reported_ago_ms: Maybe}} Copy
 */

/**
 * @typedef {object} Responses
 * @property {{status: Severity, cluster: string | null, broker: number, version: string, controller: Maybe,
 *   counts: {brokers: number, unresponsive: number, topics: number, partitions: number} | null, problems: Problem[],
 *   unclean_elections: UncleanElections | null}} health
 * @property {{brokers: Broker[], balancer: Balancer | null}} brokers
 * @property {Record<'topics' | 'clients' | 'users' | 'connections', TrafficRow[]> &
 *   {open_connections: number, errors: string[]}} traffic
 * @property {Usage & {errors: string[]}} throughput
 * @property {{partitions: {from: number, to: number, total: number}, next: string | null, remaining: number,
 *   records: (LogRecord & {partition: number})[], errors: string[]}} topic-records
 * @property {{total: number, topics: Topic[], restorable: {total: number, names: string[]}, errors: string[]}} topics
 * @property {{total: number, settings: {key: string, value: string, own: boolean}[], partitions: Partition[], errors: string[], copy?: Copy | null,
 *   tier: {local_bytes: Maybe, remote_bytes: Maybe, upload_lag_bytes: Maybe, failing_partitions: Maybe,
 *     pending_deletion_bytes: Maybe, grace_ms: Maybe, is_partial: boolean} | null}} topic
 * @property {Epochs} epochs
 * @property {{log_start: number, high_watermark: number, next: number, records: LogRecord[], errors: string[]}} records
 * @property {{total: number, groups: Group[], errors: string[]}} groups
 * @property {{state: string, protocol: string, total: number, lag: Maybe,
 *   members: {id: string, client: string, host: string, partitions: number}[],
 *   partitions: (PartitionId & Queue & {committed: Maybe, end: Maybe, lag: Maybe, member: string | null})[]}} group
 * @property {{total: number, transactions: Transaction[], errors: string[]}} transactions
 * @property {{total: number, copies: Copy[], gaps: Gap[]}} mirror
 * @property {{damage: (PartitionId & {broker: number, from: number, to: number, since_ms: Maybe, given_up: boolean,
 *     cause: string})[],
 *   faults: {broker: number, id: number, rule: string, fired: number}[],
 *   scenarios: {id: number, scenario: string, broker: Maybe, options: string, fired: number}[],
 *   deletions: {topic: string, partitions: number, deleted_ms: Maybe, deleting: number[], away: number[]}[],
 *   reassignments: (PartitionId & {replicas: number[], adding: number[], removing: number[]})[],
 *   errors: string[]}} operations
 */

/** @typedef {Record<string, string | number | null>} Query */

const TIMEOUT_MS = 15_000;

/** @type {Record<number, string>} */
const TITLES = {
  400: 'Invalid request',
  401: 'Not signed in',
  403: 'Not permitted',
  404: 'Not found',
  503: 'The broker cannot respond right now',
};

export class ApiError extends Error {
  /** @param {number} status 0 without a response @param {string} message */
  constructor(status, message) {
    super(message);
    this.status = status;
    this.title = status === 0 ? 'The broker is unreachable' : TITLES[status] ?? `HTTP status ${status}`;
  }
}

/** With its question mark, and without empty values. @param {Query} query */
export function queryString(query) {
  const pairs = Object.entries(query).filter(([, value]) => value !== null && value !== '');
  return pairs.map(([name, value], at) => `${at ? '&' : '?'}${name}=${encodeURIComponent(String(value))}`).join('');
}

/** @param {Response} response @param {string} body */
function explain(response, body) {
  if (response.status === 401) return 'Reload the page and sign in with your SASL user name and password, or renew your token.';
  try {
    return String(JSON.parse(body).error ?? body);
  } catch {
    return body.slice(0, 300) || response.statusText;
  }
}

/**
 * @template {keyof Responses} Name
 * @param {Name} name @param {Query} query @param {AbortSignal} signal
 * @returns {Promise<Responses[Name]>}
 */
export async function get(name, query, signal) {
  // Relative to the page, for proxies that add a prefix; and without credentials in the URL, which fetch refuses.
  const url = new URL(`api/v1/${name}${queryString(query)}`, location.origin + location.pathname);
  let response, body;
  try {
    response = await fetch(url, { cache: 'no-store', signal: AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]) });
    body = await response.text();
  } catch {
    throw new ApiError(0, `No response from ${location.host}. Check that the broker runs, or open another broker's console.`);
  }
  if (!response.ok) throw new ApiError(response.status, explain(response, body));
  return JSON.parse(body);
}
