// Reads counters through the cache of node-redis. `drill/events/caches.py` describes the output.
// Usage: node local-cache.mjs URL KEY...
import { setTimeout as sleep } from "node:timers/promises";
import { BasicClientSideCache, createClient } from "redis";

const PAUSE_MS = 50;

const [url, ...keys] = process.argv.slice(2);
const cache = new BasicClientSideCache();
const client = createClient({ url, RESP: 3, clientSideCache: cache });
client.on("error", (/** @type {Error} */ error) => console.error(error.message));
await client.connect();

/**
 * Each key has its own loop, so that cached keys are still read while another read waits.
 * @param {string} key
 * @returns {Promise<never>}
 */
async function follow(key) {
  for (;;) {
    const began = Date.now() / 1000;
    try {
      const value = await client.get(key);
      console.log(`got ${began} ${key} ${value} ${cache.stats().hitCount}`);
    } catch (error) {
      console.error(String(error));
    }
    await sleep(PAUSE_MS);
  }
}

await Promise.all(keys.map(follow));
