// Package span has ranges of keys in the state store, and sets of them.
//
// A Span includes its lower bound and excludes its upper bound. There is no bound that stands for infinity: a nil
// bound is the empty key. No function copies or changes the bytes of a bound, so results share them with the arguments.
package span
