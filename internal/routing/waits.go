package routing

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// A Prepare may wait for a locked key only while its transaction has no locks in higher groups, or there could be a deadlock.
// So each group in which a transaction waits costs it a further step. A wide transaction therefore waits only in the groups
// that have recently had a conflict. Its other Prepares are refused at a lock, like those of a first attempt.

const (
	// conflictAgeMax is how long a refusal counts as recent.
	conflictAgeMax = 10 * time.Second
	// guessesMax is the number of conflicts after which a transaction waits in all groups, so that it cannot starve.
	guessesMax = 3
	// wideMin is the number of participants from which a transaction guesses. With fewer, a wrong guess costs more than it saves.
	wideMin = 3
)

// chooseWaits decides which Prepares of a new attempt wait.
func (t *transaction) chooseWaits(now time.Time, routes *routes) {
	// Prepare large parts one at a time, or they would keep all groups busy at once.
	isLarge := t.call.Bytes > len(t.parties)*limits.PieceBytes
	t.isSequential = t.isSequential || isLarge
	guesses := t.conflicts > 0 && t.conflicts <= guessesMax && !isLarge && !t.hasHadOffer && len(t.participants()) >= wideMin
	for _, p := range t.participants() {
		p.waits = t.isSequential && (!guesses || now.Sub(routes.group(p.group).lockedAt) < conflictAgeMax)
	}
}
