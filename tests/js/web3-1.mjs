// web3.js 1, which knows no filters over HTTP: events are asked for.
import Web3 from 'web3-1'
import { addresses, KEY, PINGED, pingUntil, receiptOf, RECEIVER, SENDER, runAndPrint, VALUE } from './chain.mjs'

await runAndPrint(async (url) => {
  const web3 = new Web3(url)
  web3.eth.accounts.wallet.add(KEY)
  const output = { chain: await web3.eth.getChainId(), block: await web3.eth.getBlockNumber() }
  output.balances = (await Promise.all(addresses.map((address) => web3.eth.getBalance(address)))).map(Number)

  const payment = { from: SENDER, to: RECEIVER, value: String(VALUE) }
  output.gas = await web3.eth.estimateGas(payment)
  output.paid = Number((await web3.eth.sendTransaction({ ...payment, gas: output.gas })).status)
  output.balance = Number(await web3.eth.getBalance(RECEIVER))

  const deployment = new web3.eth.Contract(PINGED.abi).deploy({ data: PINGED.bytecode })
  const contract = await deployment.send({ from: SENDER, gas: await deployment.estimateGas({ from: SENDER }) })
  output.returned = Number(await contract.methods.ping().call())
  output.events = []
  output.pings = await pingUntil(output.events, async () => {
    const gas = await contract.methods.ping().estimateGas({ from: SENDER })
    const { transactionHash, blockNumber } = await contract.methods.ping().send({ from: SENDER, gas })
    const events = await contract.getPastEvents('Pinged', { fromBlock: blockNumber })
    output.events.push(
      ...events.map((each) => ({ value: Number(each.returnValues.value), transaction: each.transactionHash })),
    )
    return transactionHash
  })

  const { rawTransaction } = await web3.eth.accounts.signTransaction({ ...payment, gas: output.gas }, KEY)
  const batch = new web3.BatchRequest()
  const ask = (method, ...values) =>
    new Promise((resolve, reject) =>
      batch.add(method.request(...values, (error, result) => (error ? reject(error) : resolve(result)))),
    )
  const sent = ask(web3.eth.sendSignedTransaction, rawTransaction)
  const reads = addresses.slice(0, 50).map((address) => ask(web3.eth.getCode, address, 'latest'))
  batch.execute()
  output.batch = { reads: (await Promise.all(reads)).length, paid: Number((await receiptOf(web3, await sent)).status) }
  return output
})
