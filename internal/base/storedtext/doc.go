// Package storedtext recognises messages that come without a kind: those that are stored in logs and events, and those that
// the last release sends only as text. No other package may match the words of our own messages; tests/arch checks that.
//
// The patterns here describe what was released, so they never change.
//
// A new decision gets no pattern here. Send a kind instead: see the packages refusals, waits and concern.
package storedtext
