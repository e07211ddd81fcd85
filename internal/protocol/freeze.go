package protocol

import "strings"

// A frozen group refuses clients, for example while another cluster takes over. A freeze has a name, one of the
// constants below, which says what may happen next. A frozen group can change that name without
// serving in between:
//
//	Frozen <-> Thawing
//	Frozen or Thawing -> Exported or ReplacedBy
//	Exported -> ReplacedBy
const (
	// Frozen is the name after flotilla freeze.
	Frozen = "freeze"
	// Thawing is the name while flotilla freeze --undo checks for a take-over. Clients are still refused, but archives
	// no longer record the freeze, so no planned take-over can begin.
	Thawing = "thawing"
	// Exported is the name after an export has finished.
	Exported = "exported"
	// ReplacedBy, followed by the ID of a standby, is the name after that standby has taken over.
	ReplacedBy = "replaced-by-"
)

// Successor takes the name of a cluster's freeze, and returns the ID of the cluster that has replaced it, if any.
func Successor(name string) (cluster string, replaced bool) {
	return strings.CutPrefix(name, ReplacedBy)
}

// MayRenameFreeze reports whether a frozen group may change the name of its freeze as given.
func MayRenameFreeze(from, to string) bool {
	_, replaced := Successor(to)
	return replaced || from == Frozen || from == Thawing
}

// FreezeText tells clients and operators the state of a cluster that is frozen under this name.
func FreezeText(name string) string {
	if successor, replaced := Successor(name); replaced {
		return "frozen, because cluster " + successor + " has replaced it"
	}
	switch name {
	case Exported:
		return "frozen, because it was exported to a Redis"
	case Thawing:
		return "frozen until flotilla freeze --undo has finished"
	}
	return "frozen for a switch to another cluster"
}
