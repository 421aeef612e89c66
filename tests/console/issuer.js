// Stands in for an identity provider: writes its signing key, and the JWKS for the broker, into the given directory.

import { generateKeyPairSync } from 'node:crypto';
import { writeFileSync } from 'node:fs';

const [, , directory] = process.argv;
const { publicKey, privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' });
const key = { ...publicKey.export({ format: 'jwk' }), kid: 'console', alg: 'ES256', use: 'sig' };
writeFileSync(`${directory}/jwks.json`, JSON.stringify({ keys: [key] }));
writeFileSync(`${directory}/issuer.key`, privateKey.export({ type: 'pkcs8', format: 'pem' }));
