package repair

import "time"

// WitnessTimeout is how long a snapshot or a patch waits for a witness that is down or slow. It is long enough for a
// restart, but no longer, because the group depends on a single undamaged replica meanwhile.
const WitnessTimeout = 30 * time.Second

// Action is what to do next with a snapshot, or with a piece of a patch.
type Action uint8

const (
	// Refuse means that the records must not be copied.
	Refuse Action = iota
	// Wait means that the attempt ends, and that a later one may succeed.
	Wait
	// CompareNext asks for another comparison.
	CompareNext
	// Copy means that the records may be copied, because a witness confirms them.
	Copy
	// CopyUnconfirmed means that the records may be copied once the replica is marked as unconfirmed.
	CopyUnconfirmed
	// CopyUnmarked means that the records may be copied without a witness and without a mark, because there is no third
	// replica that the two copies could outvote.
	CopyUnmarked
)
