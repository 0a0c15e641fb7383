// Broadcasts 150 transactions to the application kvstore with cosmjs, and polls until they are in blocks. Then it reads and
// subscribes. Usage: cosmjs.mjs URL PREFIX, where PREFIX makes the transactions unique.
import { StargateClient } from "@cosmjs/stargate";
import { connectComet } from "@cosmjs/tendermint-rpc";

const [url, prefix] = process.argv.slice(2);
const bytes = (text) => new TextEncoder().encode(text);
const client = await StargateClient.connect(url);

async function send(number) {
  await new Promise((resolve) => setTimeout(resolve, 20 * number));
  return client.broadcastTx(bytes(`${prefix}${number}=value${number}`));
}
const sent = await Promise.all(Array.from({ length: 150 }, (_, number) => send(number)));
const last = sent.at(-1);

const comet = await connectComet(url.replace("http", "ws"));
const nextBlock = await new Promise((next, error) => comet.subscribeNewBlock().subscribe({ next, error }));
const state = await comet.abciQuery({ path: "/key", data: bytes(`${prefix}149`) });
console.log(
  JSON.stringify({
    chain: await client.getChainId(),
    confirmed: sent.filter((each) => each.code === 0).length,
    isInItsBlock: (await client.getBlock(last.height)).txs.some((tx) => Buffer.from(tx).includes(`${prefix}149=`)),
    found: (await client.searchTx(`app.key='${prefix}149'`)).length,
    value: Buffer.from(state.value).toString(),
    isNextBlockLater: nextBlock.header.height > last.height,
  }),
);
process.exit(0);
