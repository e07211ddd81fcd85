// Others measures the bank on dragonboat and on hashicorp/raft.
package main

import "github.com/flotilla-kv/flotilla/tests/peers/bank"

func main() {
	bank.Main(map[string]bank.Open{"dragonboat": openDragonboat, "hashicorp/raft": openHashicorp})
}

// balances is the state of one group.
type balances [bank.Accounts]int64

func (b *balances) transfer(command []byte) {
	t := bank.Decode(command)
	b[t.From] -= int64(t.Amount)
	b[t.To] += int64(t.Amount)
}
