// Package refusals carries the kind of a refusal from the node that makes it to the code that acts on it.
//
// On the wire, the kind is in a flotillav1.RefusalDetail. In a process, it is in a [Tag]. If a response has no detail,
// package storedtext derives the kind from the message.
package refusals
