package traffic

import "strings"

// kind is the purpose of a call.
type kind int

const (
	kindRaft kind = iota
	kindPing
	kindSnapshot
	kindMove
	kindRepair
	kindRequest
	kindPubSub
	kindRelay
	kindOther
	kindCount
)

func (k kind) String() string {
	return [kindCount]string{"raft", "ping", "snapshot", "move", "repair", "request", "pubsub", "relay", "other"}[k]
}

func kindOf(fullMethod string) kind {
	switch service, method, _ := strings.Cut(strings.TrimPrefix(fullMethod, "/flotilla.v1."), "/"); service {
	case "RaftTransport":
		if method == "Liveness" {
			return kindPing
		}
		return kindRaft
	case "Bulk":
		return kindSnapshot
	case "Migration":
		return kindMove
	case "Checkpoints":
		return kindRepair
	case "KV":
		return kindRequest
	case "PubSub":
		return kindPubSub
	case "Relay":
		return kindRelay
	}
	return kindOther
}
