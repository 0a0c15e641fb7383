// Subscribes with cosmjs, and prints each event as a line of JSON: its subscription, and its height or its transaction.
// Usage: cosmjs-subscribers.mjs URL
import { connectComet } from "@cosmjs/tendermint-rpc";

const comet = await connectComet(process.argv[2]);
const print = (name, of) => ({ next: (event) => console.log(JSON.stringify([name, of(event)])) });
const transaction = (event) => Buffer.from(event.tx).toString();
comet.subscribeNewBlock().subscribe(print("blocks", (event) => event.header.height));
comet.subscribeTx().subscribe(print("transactions", transaction));
comet.subscribeTx("app.key='rare'").subscribe(print("rare", transaction));
