// Package views keeps the state of groups at one moment of the hybrid logical clock, for reads of many requests.
//
// A view has a [Part] in each of its groups. The client chooses its moment, the cut, only when it knows the moments of all
// of them. So a part goes through these phases:
//
//	starting  waits for the end of the batch that the replica is applying
//	holding   the replica's [Holder] keeps the last state of each moment, and what each Resolve writes
//	cut       waits until the group's moment has passed the cut, and then takes the state of that moment
//	patching  waits until the intents of that state are resolved. Those that were decided by the cut add their writes
//	ready     can be read, and does not change any more. It needs neither a majority nor the replica itself
//	lost      can happen in any phase
//
// A view is opened only when all its parts are ready, so its reads never meet a lock. A [Table] has the views of a node,
// and drops those that are unused or cost too much.
//
// The package has no goroutine and no clock. Its types may be used concurrently.
package views
