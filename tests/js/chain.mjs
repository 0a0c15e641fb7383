// What the Ethereum clients beside this file share. Each goes through the same program with its library's own
// defaults: `node ethers6.mjs URL` prints what came of it as JSON.
import { readFileSync } from 'node:fs'
import { setTimeout } from 'node:timers/promises'

// The first account of every anvil; its key is public and worth nothing.
export const KEY = '0xac0974bec39a17e36ba4a6b4d238ff944bacb478cbed5efcae784d7bf4f2ff80'
export const SENDER = '0xf39Fd6e51aad88F6F4ce6aB8827279cffFb92266'
export const VALUE = 10n ** 15n // wei

// ping() emits Pinged(42) and returns 42.
export const PINGED = JSON.parse(readFileSync(new URL('pinged.json', import.meta.url)))

// So many addresses that nobody has used.
export const unused = (count) =>
  Array.from({ length: count }, (_, i) => '0x' + (0xabc000 + i).toString(16).padStart(40, '0'))
export const addresses = unused(100)
export const [RECEIVER] = addresses

// Sends `ping` until `heard` has an event: a listener may begin a block or two after it was asked to.
export async function pingUntil(heard, ping) {
  const sent = []
  while (heard.length === 0) sent.push(await ping())
  return sent
}

// The receipt of a transaction that was sent without the library's own waiting.
export async function receiptOf(web3, hash) {
  for (;;) {
    const receipt = await web3.eth.getTransactionReceipt(hash).catch(() => null) // web3.js 4 throws until there is one
    if (receipt) return receipt
    await setTimeout(500)
  }
}

export async function runAndPrint(program) {
  try {
    const output = await program(process.argv[2])
    console.log(JSON.stringify(output, (_, value) => (typeof value === 'bigint' ? Number(value) : value)))
    process.exit(0)
  } catch (error) {
    console.error(error)
    process.exit(1)
  }
}
