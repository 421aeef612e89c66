// A member of a share group, for partition 0 of one topic. KafkaJS has none, so this encodes the three requests itself.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect } from 'node:net';
import { PATIENCE_MS, address, eventually } from './cluster.js';

export const [ACCEPT, RELEASE] = [1, 2];
export const [MEMBER, CLIENT] = ['worker-1', 'packer'];
const [FIND_COORDINATOR, HEARTBEAT, FETCH] = [10, 76, 78];
/** Null, or the end of a structure without tagged fields. */
const NONE = Buffer.from([0]);

/** @param {number} bytes @param {number} value from 0 */
const int = (bytes, value) => Buffer.from(value.toString(16).padStart(2 * bytes, '0'), 'hex');
/** All lengths here fit into one byte of a varint. @param {string} text */
const string = (text) => Buffer.concat([int(1, text.length + 1), Buffer.from(text)]);
/** @param {Buffer[]} items */
const array = (items) => Buffer.concat([int(1, items.length + 1), ...items]);
/** @param {Buffer[]} fields */
const struct = (fields) => Buffer.concat([...fields, NONE]);
/** Where the string at `at` ends. @param {Buffer} bytes @param {number} at */
const skipString = (bytes, at) => at + Math.max(1, bytes.readUInt8(at));

export class ShareConsumer {
  /** @type {Map<number, import('node:net').Socket>} */
  sockets = new Map();
  /** @type {Buffer} */
  topicId = Buffer.alloc(16);
  sessionEpoch = 0;

  /** @param {string} group @param {string} topic @param {number} leader */
  constructor(group, topic, leader) {
    this.group = group;
    this.topic = topic;
    this.leader = leader;
  }

  /**
   * Returns what follows the throttle time, the error code and its message, with which all three responses begin.
   * @param {number} broker @param {number} api @param {number} version @param {Buffer[]} fields
   */
  async call(broker, api, version, fields) {
    const [host, port] = address(broker, 'kafka').split(':');
    const socket = this.sockets.get(broker) ?? connect(Number(port), host);
    this.sockets.set(broker, socket);
    const request = Buffer.concat([struct([int(2, api), int(2, version), int(4, 0), int(2, CLIENT.length), Buffer.from(CLIENT)]), struct(fields)]);
    socket.write(Buffer.concat([int(4, request.length), request]));
    let response = Buffer.alloc(0);
    while (response.length < 4 || response.length < 4 + response.readInt32BE(0)) {
      const chunk = socket.read();
      if (chunk) response = Buffer.concat([response, chunk]);
      else await once(socket, 'readable', { signal: AbortSignal.timeout(PATIENCE_MS) });
    }
    assert.equal(response.readInt16BE(13), 0, `the error code of API ${api}`);
    return response.subarray(skipString(response, 15));
  }

  join() {
    return eventually(async () => {
      const coordinator = (await this.call(this.leader, FIND_COORDINATOR, 3, [string(this.group), int(1, 0)])).readInt32BE(0);
      const joined = await this.call(coordinator, HEARTBEAT, 1, [string(this.group), string(MEMBER), int(4, 0), NONE, array([string(this.topic)])]);
      // After the member's id, its epoch and the interval.
      const assignment = joined.subarray(skipString(joined, 0) + 8);
      assert.deepEqual([...assignment.subarray(0, 2)], [1, 2], 'an assignment of one topic');
      this.topicId = assignment.subarray(2, 18);
    });
  }

  /** @param {number} records how many to lock @param {[first: number, last: number, verdict: number][]} acknowledgements */
  async fetch(records, acknowledgements = []) {
    const batches = acknowledgements.map(([first, last, verdict]) => struct([int(8, first), int(8, last), array([int(1, verdict)])]));
    const topics = array([struct([this.topicId, array([struct([int(4, 0), array(batches)])])])]);
    const [maxWaitMs, minBytes, maxBytes, batchSize] = [0, 0, 1 << 20, 0];
    const numbers = [this.sessionEpoch, maxWaitMs, minBytes, maxBytes, records, batchSize].map((number) => int(4, number));
    await this.call(this.leader, FETCH, 1, [string(this.group), string(MEMBER), ...numbers, topics, array([])]);
    this.sessionEpoch++;
  }

  close() {
    for (const socket of this.sockets.values()) socket.destroy();
  }
}
