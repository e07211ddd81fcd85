package sim

import (
	"fmt"
	"time"
)

// With Options.Shared, most transactions are shared ones, on few keys. Single reads and writes, transactions with locks,
// views and backups use the same keys.

// onlyShared adjusts the profile of Options.Views.
func onlyShared(w *world) {
	p := &w.profile
	p.clients, p.keys, p.groups = 4, 3, 3
	p.opEvery = 2 * time.Millisecond
	p.makeRoomForBatches()
	w.txns.percent, w.txns.readPercent, w.txns.burstPercent = 60, 0, 40
	w.txns.decisionDelayMax = time.Duration(w.rng.IntN(3)) * 10 * time.Millisecond
}

// fillShared makes a transaction a transfer, or a write of all lists or all registers. The last kind is acknowledged before it
// is resolved.
func (b *txnBuilder) fillShared(o *op, kind int) {
	o.isShared = true
	switch kind % 3 {
	case 0:
		b.transferMoney(o, b.between64(1, 9))
	case 1:
		o.blind = true
		for i := range b.profile.keys {
			b.addOp(o, opPut, fmt.Sprint("r", i)).value = fmt.Sprint(o.id)
		}
	default:
		for i := range b.profile.keys {
			b.addOp(o, opAppend, fmt.Sprint("l", i))
		}
	}
}
