import { Client, prefix } from "./client.js";
import { Lock } from "./lock.js";

const endpoints = process.env.D_ENGINE_ENDPOINTS ?? "127.0.0.1:9081,127.0.0.1:9082,127.0.0.1:9083";
const tls = { ca: process.env.D_ENGINE_TLS_CA, cert: process.env.D_ENGINE_TLS_CERT, key: process.env.D_ENGINE_TLS_KEY };
const client = new Client(endpoints, 20_000, tls);

await client.put("colour", "blue");
// Only if it is still blue.
await client.compareAndSwap("colour", "blue", "green");
const record = await client.get("colour");
console.log("colour is", record?.value.toString());

const changes = await client.watch(prefix("user/"));
const lock = await Lock.acquire(client, "report");
try {
  await lock.put("user/1", "Ada");
  console.log("written with fencing token", String(lock.token));
} finally {
  await lock.release();
}

for await (const { revision, changes: changed } of changes) {
  console.log("revision", String(revision), "sets", changed[0].put?.record?.key.toString());
  break;
}
await client.close();
