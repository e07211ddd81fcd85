package routing

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// Cause is why an attempt failed: the code of a response, or one of the constants below. They apply if there was no
// response, or if its code is not specific enough.
type Cause int32

// Causes that are not codes of responses.
const (
	causeNone    Cause = -1
	CauseLost    Cause = -2  // the connection broke after the request had been handed to it
	CauseUnsent  Cause = -3  // there was no connection, or it broke before the request left
	CauseSilent  Cause = -4  // the attempt timed out
	CauseNoMap   Cause = -5  // no shard map yet
	CauseNobody  Cause = -6  // no group serves the shard yet, or its nodes have no address
	CauseWindow  Cause = -7  // too many writes to the shard are unanswered
	CauseForeign Cause = -8  // the node belongs to another cluster, and refused all requests
	CauseNoSpace Cause = -9  // the group's nodes have no space for new data
	CauseLocked  Cause = -10 // a transaction has locked a key
	CauseClosed  Cause = -11 // the groups aborted the transaction, because the client was silent for too long

	causeLeaderOnly Cause = -12 // a replica works, but only the leader can answer this local read
)

// String describes the cause in errors and logs.
func (c Cause) String() string {
	switch c {
	case causeNone, causeLeaderOnly:
		return "no answer yet"
	case CauseLost:
		return "connection lost"
	case CauseUnsent:
		return "node unreachable"
	case CauseSilent:
		return "no answer from the node"
	case CauseNoMap:
		return "no shard map yet"
	case CauseNobody:
		return "no group serves the shard yet"
	case CauseWindow:
		return "too many writes to the shard in progress"
	case CauseForeign:
		return "node of another cluster"
	case CauseNoSpace:
		return "no space left on the nodes of the group"
	case CauseLocked:
		return "a transaction has locked a key"
	case CauseClosed:
		return "the connection was too slow for a transaction"
	}
	switch flotillav1.Code(c) {
	case flotillav1.Code_NOT_LEADER:
		return "no known leader"
	case flotillav1.Code_MOVED:
		return "shard is moving"
	case flotillav1.Code_BUSY:
		return "busy"
	case flotillav1.Code_UNKNOWN:
		return "the group did not confirm the request"
	case flotillav1.Code_SESSION_EXPIRED:
		return "session expired"
	case flotillav1.Code_INVALID:
		return "invalid request"
	case flotillav1.Code_UNAVAILABLE:
		return "node unavailable"
	case flotillav1.Code_NO_QUORUM:
		return "no quorum"
	case flotillav1.Code_ELSEWHERE:
		return "another group has to run the commands"
	case flotillav1.Code_INTERNAL:
		return "internal error"
	}
	return flotillav1.Code(c).String()
}

// leadsElsewhere reports whether a cause only says that another node has to be asked.
func (c Cause) leadsElsewhere() bool {
	return c == CauseUnsent || c == Cause(flotillav1.Code_NOT_LEADER)
}

// action is what to do after an attempt.
type action uint8

const (
	actionDeliver      action = iota // deliver the response
	actionFollowLeader               // retry at the leader that the response names, or else at another member
	actionFollowMove                 // retry at the group that the response names
	actionOtherMember                // retry at another member of the group
	actionWait                       // retry after a backoff
	actionRenumber                   // retry in a new session, if no attempt can have had an effect
	actionRehome                     // retry with a new number in the shard that the response names
	actionGiveUp                     // end the call: another attempt would not help
)

// rule says what follows from a cause.
type rule struct {
	next action
	// mayHaveEffect is true if the attempt may have had an effect, or may still have one.
	mayHaveEffect bool
	// busy is true if the node is healthy, but cannot accept the request now.
	busy bool
	// refresh is true if the shard map is out of date.
	refresh bool
}

// ruleFor returns the rule for a cause.
func ruleFor(c Cause) rule {
	switch c {
	case CauseLost, CauseSilent:
		return rule{next: actionOtherMember, mayHaveEffect: true}
	case CauseUnsent, CauseForeign:
		return rule{next: actionOtherMember}
	case causeLeaderOnly:
		return rule{next: actionFollowLeader}
	case CauseNobody:
		return rule{next: actionWait, refresh: true}
	case CauseWindow, CauseLocked, CauseClosed:
		return rule{next: actionWait, busy: true}
	case CauseNoSpace:
		return rule{next: actionGiveUp}
	}
	switch flotillav1.Code(c) {
	case flotillav1.Code_OK:
		return rule{next: actionDeliver}
	case flotillav1.Code_NOT_LEADER:
		return rule{next: actionFollowLeader}
	case flotillav1.Code_MOVED:
		return rule{next: actionFollowMove, refresh: true}
	case flotillav1.Code_BUSY:
		return rule{next: actionWait, busy: true}
	case flotillav1.Code_UNKNOWN:
		return rule{next: actionWait, mayHaveEffect: true}
	case flotillav1.Code_SESSION_EXPIRED:
		return rule{next: actionRenumber}
	case flotillav1.Code_INVALID:
		return rule{next: actionGiveUp}
	case flotillav1.Code_UNAVAILABLE:
		return rule{next: actionOtherMember, refresh: true}
	case flotillav1.Code_NO_QUORUM:
		return rule{next: actionOtherMember}
	case flotillav1.Code_ELSEWHERE:
		return rule{next: actionRehome, refresh: true}
	}
	// INTERNAL, or a code of a newer server. Nothing is known about the outcome.
	return rule{next: actionGiveUp, mayHaveEffect: true}
}
