package main

// rule is a rule of the protocol that a run can break.
type rule uint8

const (
	noRule rule = iota
	answerCounts
	newNumbers
	recordClose
	keepClose
	refuseLate
	homeDecides
	closeUnknown
	participantsAsk
	waitForAll
	ascending
	routerGivesUp
	writesQueue
	keepPlace
	writesWait
	readsWait
	readAgain
	countAbsent
	ownerChecks
	drain
	carryDecisions
	heedVetoes
	closeUndone
)

// rules has the name of each rule, and what happens without it.
var rules = [...]struct{ name, without string }{
	noRule:          {"none", "all rules hold"},
	answerCounts:    {"answer-counts", "asked for an outcome, the home closes a number although the session has its answer"},
	newNumbers:      {"new-numbers", "a retry reuses its number"},
	recordClose:     {"record-close", `the home answers "aborted" without recording it`},
	keepClose:       {"keep-close", "the home forgets a closed number when its participants have unlocked"},
	refuseLate:      {"refuse-late", "the home accepts a Decide after it has closed the number"},
	homeDecides:     {"home-decides", "a coordinator that has sent Decide releases without asking the home"},
	closeUnknown:    {"close-unknown", "Release does not close a Prepare that never came"},
	participantsAsk: {"participants-ask", "participants never ask the home"},
	waitForAll:      {"wait-for-all", "the home forgets a decision before all have confirmed"},
	ascending:       {"ascending", "later attempts wait in all shards at once, without a time-out"},
	routerGivesUp:   {"router-gives-up", "a router that waits in all shards at once has no time-out"},
	writesQueue:     {"queue", "a client's next write does not wait for its transaction"},
	keepPlace:       {"keep-place", "a client's next write is first in line once its transaction has locked the key"},
	writesWait:      {"writes-wait", "a single write ignores locks"},
	readsWait:       {"reads-wait", "reads ignore locks"},
	readAgain:       {"read-again", "the check is skipped"},
	countAbsent:     {"count-absent", "absent keys are compared without the shard's write count"},
	ownerChecks:     {"owner-checks", "a group answers a check for a shard that it has handed over"},
	drain:           {"drain", "a move leaves intents behind"},
	carryDecisions:  {"carry-decisions", "a move leaves closed numbers behind"},
	heedVetoes:      {"heed-vetoes", "the home commits although an operation of a participant would fail"},
	closeUndone:     {"close-undone", "the home undoes a transaction without closing its number"},
}

// property is something that must hold in every state.
type property uint8

const (
	noProperty property = iota
	atomic
	once
	told
	decision
	order
	together
	released
)

// properties has the name of each property, and what a violation means.
var properties = [...]struct{ name, violation string }{
	atomic:   {"atomic", "a transaction took effect only in part, or undid a later write"},
	once:     {"once", "a transaction took effect twice"},
	told:     {"told", "a client was told the wrong outcome"},
	decision: {"decision", "a number is both committed and closed"},
	order:    {"order", "a client's earlier write overtook its later one"},
	together: {"together", "the reader returns values that did not exist together during its read"},
	released: {"released", "nothing moves any more, but a key is locked or a client waits"},
}
