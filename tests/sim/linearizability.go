package sim

import (
	"fmt"
	"hash/fnv"
	"math"
	"strconv"
	"strings"

	"github.com/anishathalye/porcupine"
)

// hashAppend appends a token to a hashed list. The model stores lists as hashes,
// because lists are long and the linearizability search compares states
// constantly.
func hashAppend(list, token string) string {
	h := fnv.New64a()
	h.Write([]byte(list))
	h.Write([]byte(token))
	return string(h.Sum(nil))
}

func hashList(value string) (list string) {
	for _, token := range strings.SplitAfter(value, ",") {
		if token != "" {
			list = hashAppend(list, token)
		}
	}
	return list
}

// keyState is the state of a key in the model.
type keyState struct {
	present bool
	// value is hashed if the key is a list. See hashAppend.
	value string
	// version is the version of the last write, or 0 if it is unknown.
	version uint64
	// versionFloor is the highest version seen so far. Later writes must exceed it.
	versionFloor uint64
}

// hash lets the search recognize states that it has already visited.
func (s keyState) hash() uint64 {
	h := hashBytes([]byte(s.value)) ^ s.version<<1 ^ s.versionFloor<<32
	if s.present {
		h = ^h
	}
	return h
}

// step applies an operation to the model of a key. It returns false if the operation's response is impossible in state
// s.
func step(s keyState, o *op) (bool, keyState) {
	answered := o.outcome == outcomeOK
	switch o.kind {
	case opGet:
		hasOtherVersion := s.version != 0 && o.version != s.version
		differs := o.modelValue != s.value || hasOtherVersion || o.version < s.versionFloor
		if o.present != s.present || (s.present && differs) {
			return false, s
		}
		if s.present {
			s.version = o.version
			s.versionFloor = o.version
		}
		return true, s
	case opDelete:
		return !answered || o.present == s.present, keyState{versionFloor: s.versionFloor}
	case opCAS:
		conditionHolds := s.present == o.hasOld && (!s.present || s.value == o.old)
		if answered && o.present != conditionHolds {
			return false, s
		}
		if !conditionHolds {
			return true, s
		}
		return s.write(o.value, o.version)
	case opIncr:
		n, _ := strconv.ParseInt(s.value, 10, 64)
		next := strconv.FormatInt(n+o.delta, 10)
		if answered && o.result != next {
			return false, s
		}
		return s.write(next, o.version)
	case opAppend:
		return s.write(hashAppend(s.value, o.value), o.version)
	}
	return s.write(o.value, o.version)
}

// write gives the key a new value. version is 0 if the client never learned it.
func (s keyState) write(value string, version uint64) (bool, keyState) {
	if version != 0 && version <= s.versionFloor {
		return false, s
	}
	return true, keyState{present: true, value: value, version: version, versionFloor: max(s.versionFloor, version)}
}

// model returns the Porcupine model of one key. Each step decrements *stepsLeft, and
// all steps fail once that budget is used up.
func model(stepsLeft *int) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return keyState{} },
		Step: func(state, input, _ any) (bool, any) {
			*stepsLeft--
			if *stepsLeft < 0 {
				return false, state
			}
			ok, next := step(state.(keyState), input.(*op))
			return ok, next
		},
		Hash:              func(state any) uint64 { return state.(keyState).hash() },
		DescribeOperation: func(input, _ any) string { return input.(*op).String() },
		DescribeState:     func(state any) string { return fmt.Sprintf("%+v", state) },
	}
}

// searchSteps limits the search for a valid order of a key's operations. The
// search takes much longer with every operation whose outcome is unknown. The
// limit counts steps and not time, so that the result is the same on every
// machine. A key that needs more steps counts as unchecked, but its tokens and
// counts are still checked.
const searchSteps = 1_000_000

// checkLinearizable checks that the operations on a key are linearizable.
func (hc *historyChecker) checkLinearizable(key string, ops []*op) {
	var operations []porcupine.Operation
	for _, o := range ops {
		if o.kind == opStale || o.outcome == outcomeFailed {
			continue
		}
		if o.outcome == outcomeOpen && !o.writes() {
			continue
		}
		end := int64(o.end)
		if o.outcome == outcomeUnknown || o.outcome == outcomeOpen {
			end = math.MaxInt64
		}
		operations = append(operations, porcupine.Operation{ClientId: len(operations), Input: o, Call: int64(o.begin), Output: nil, Return: end})
	}
	stepsLeft := searchSteps
	switch {
	case porcupine.CheckOperations(model(&stepsLeft), operations):
		return
	case stepsLeft < 0:
		hc.counts.Unchecked++
		return
	}
	var lines []string
	for _, o := range ops {
		lines = append(lines, fmt.Sprintf("  %8d .. %-8d c%d %d  %s", o.begin.Milliseconds(), o.end.Milliseconds(), -o.client, o.id, o))
	}
	hc.fail("Linearizability", "no order of the operations explains the answers for key %s:\n%s", key, strings.Join(lines, "\n"))
}
