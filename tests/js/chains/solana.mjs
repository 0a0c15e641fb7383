// Sends three transfers with Solana's web3.js, and waits for their confirmations. Usage: solana.mjs URL
import { Connection, Keypair, SystemProgram, Transaction, sendAndConfirmTransaction } from "@solana/web3.js";

const url = process.argv[2];
const connection = new Connection(url, { commitment: "confirmed", wsEndpoint: url.replace("http", "ws") });
let confirmed = 0;
for (const lamports of [1, 2, 3]) {
  const payer = Keypair.generate();
  const transfer = SystemProgram.transfer({ fromPubkey: payer.publicKey, toPubkey: payer.publicKey, lamports });
  await sendAndConfirmTransaction(connection, new Transaction().add(transfer), [payer]);
  confirmed += 1;
}
console.log(JSON.stringify({ confirmed }));
process.exit(0);
