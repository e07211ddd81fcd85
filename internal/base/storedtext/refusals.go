package storedtext

import "strings"

// IsDenied reports whether a request was refused for lack of rights.
func IsDenied(message string) bool { return strings.HasPrefix(message, "NOPERM ") }

// IsReadOnly reports whether a write was refused because the cluster takes none.
func IsReadOnly(message string) bool { return strings.HasPrefix(message, "READONLY ") }

// IsDamaged reports whether a request needs data that a replica has lost.
func IsDamaged(message string) bool { return strings.HasPrefix(message, "data is damaged: ") }

// IsTimedOut reports whether a request's time has run out at the node.
func IsTimedOut(message string) bool { return message == "no answer in time" }

// HasOtherFounders reports whether a node of package rsm has opened a group with another list of founders.
func HasOtherFounders(message string) bool {
	return strings.Contains(message, "has opened the group with other founders")
}

// IsOnlyUnknown reports whether a message says no more than the code UNKNOWN.
func IsOnlyUnknown(message string) bool { return message == "outcome unknown" }

// CutInternalError removes the words that only repeat the code INTERNAL from the start of a message.
func CutInternalError(message string) (rest string, found bool) {
	return strings.CutPrefix(message, "internal error")
}
