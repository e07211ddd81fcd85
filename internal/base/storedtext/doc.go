// Package storedtext recognises messages that come without a kind: those of releases up to 0.7.0, and those that are stored
// in logs and events. No other package may match the words of our own messages; tests/arch checks that.
//
// The patterns here describe what was released, so they never change. Released programs apply the same patterns to the
// messages of this release, which must therefore keep these words; tests/compat checks that.
//
// A new decision gets no pattern here. Send a kind instead: see the packages refusals, waits and concern.
package storedtext
