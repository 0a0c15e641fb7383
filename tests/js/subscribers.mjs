// Two libraries that hear of blocks and logs: `node subscribers.mjs ws://…` prints a line of JSON for each, with a negative
// number for a log that was removed, and ends with its standard input.
import { WebSocketProvider } from 'ethers'
import { setTimeout } from 'node:timers/promises'
import { createPublicClient, webSocket } from 'viem'

const url = process.argv[2]
const printer = (library, what) => (number) => console.log(JSON.stringify([library, what, Number(number)]))
const place = (log) => (log.removed ? -log.blockNumber : log.blockNumber)

// ethers does not connect again by itself.
const listen = () => {
  // The chain id is given: ethers fails if a log arrives before it has requested the id.
  const provider = new WebSocketProvider(url, 31337)
  provider.websocket.onerror = () => {}
  provider.websocket.onclose = () => setTimeout(500).then(listen)
  provider.on('block', async (number) => {
    printer('ethers', 'head')(number)
    // Programs ask for a block as soon as they have heard of it, and again when the node that they ask dies.
    const ask = () => provider.getBlock(number).catch(() => setTimeout(100).then(ask))
    printer('ethers', (await ask()) ? 'block' : 'nothing')(number)
  })
  provider.on({ topics: [] }, (log) => printer('ethers', 'log')(place(log)))
}
listen()

const viem = createPublicClient({ transport: webSocket(url) })
viem.watchBlockNumber({ onBlockNumber: printer('viem', 'head') })
viem.watchEvent({ onLogs: (logs) => logs.forEach((log) => printer('viem', 'log')(place(log))) })

process.stdin.resume().on('end', () => process.exit())
