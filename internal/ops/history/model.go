package history

import (
	"fmt"

	"github.com/anishathalye/porcupine"
)

// keyState is one key in the model.
type keyState struct {
	present bool
	value   int64
	// version is the version of the last write, or 0 if no response has revealed it.
	version uint64
	// highestVersion is the highest version in any response so far. Later writes must have higher versions.
	highestVersion uint64
}

// modelState is a key and the progress of the pipelines that use it.
type modelState struct {
	key keyState
	// A pair is two operations on the key in one pipeline. halfDone has a bit for each caller that is between the two.
	halfDone uint64
}

// model returns the sequential specification of one key, against which porcupine checks a history for linearizability.
func model() porcupine.Model {
	return porcupine.Model{
		Init: func() any { return modelState{} },
		Step: func(state, input, output any) (bool, any) {
			return state.(modelState).step(input.(Op))
		},
		Hash:              func(state any) uint64 { return state.(modelState).key.hash() ^ state.(modelState).halfDone },
		DescribeOperation: func(input, _ any) string { return input.(Op).String() },
		DescribeState:     func(state any) string { return state.(modelState).key.String() },
	}
}

// hash lets porcupine find equal states quickly. That matters because the same set of operations
// leads to many different states, depending on their order.
func (s keyState) hash() uint64 {
	// The multiplier is 2^64 divided by the golden ratio.
	const multiplier = 0x9E3779B97F4A7C15
	h := uint64(s.value) * multiplier
	h = (h ^ s.version) * multiplier
	h = (h ^ s.highestVersion) * multiplier
	if s.present {
		h = ^h
	}
	return h
}

// step applies an operation, and reports whether its response is possible at this point of its pipeline.
func (s modelState) step(op Op) (ok bool, next modelState) {
	callerBit := uint64(1) << op.Pair.Caller
	switch {
	case op.End == NeverEnded: // An open operation may take effect at any time.
	case op.Misfit != "":
		return false, s
	case op.Pair.Place == First:
		s.halfDone |= callerBit
	case op.Pair.Place == Second && s.halfDone&callerBit == 0:
		return false, s
	case op.Pair.Place == Second:
		s.halfDone &^= callerBit
	}
	ok, s.key = s.key.step(op)
	return ok, s
}

// step applies an operation, and reports whether its response is possible.
func (s keyState) step(op Op) (bool, keyState) {
	isOpen := op.End == NeverEnded
	switch op.Kind {
	case Exists:
		return op.Present == s.present, s
	case Length:
		if !s.present {
			return op.Result == 0, s
		}
		return op.Result == int64(len(decimal(s.value))), s
	case Get:
		hasOtherValue := s.present && op.Result != s.value
		if op.Present != s.present || hasOtherValue {
			return false, s
		}
		if !s.present {
			return true, s
		}
		return s.withVersion(op.Version)
	case Put:
		return s.write(op.Value, op.Version, isOpen || op.Version == NoVersion)
	case Delete:
		ok := isOpen || op.Present == s.present
		return ok, keyState{highestVersion: s.highestVersion}
	case Incr:
		next := op.Value
		if s.present {
			next += s.value
		}
		if !isOpen && op.Result != next {
			return false, s
		}
		return s.write(next, 0 /* version */, true /* versionUnknown */)
	}
	conditionHolds := s.present == op.HasOld && (!s.present || s.value == op.Old)
	switch {
	case !isOpen && op.Present != conditionHolds:
		return false, s
	case !conditionHolds:
		return true, s
	}
	return s.write(op.Value, op.Version, isOpen || op.Version == NoVersion)
}

// write sets the value. It also checks and sets the version, unless the response had none.
func (s keyState) write(value int64, version uint64, versionUnknown bool) (bool, keyState) {
	next := keyState{present: true, value: value, highestVersion: s.highestVersion}
	if versionUnknown {
		return true, next
	}
	if version <= s.highestVersion {
		return false, s
	}
	next.version, next.highestVersion = version, version
	return true, next
}

// withVersion applies the version that a read returned.
func (s keyState) withVersion(version uint64) (bool, keyState) {
	switch {
	case version == NoVersion, s.version == version && version != 0:
		return true, s
	case s.version != 0 || version <= s.highestVersion:
		return false, s
	}
	s.version, s.highestVersion = version, version
	return true, s
}

// String describes the state on the page that porcupine draws.
func (s keyState) String() string {
	if !s.present {
		return "absent"
	}
	if s.version == 0 {
		return fmt.Sprint(s.value)
	}
	return fmt.Sprintf("%d at version %d", s.value, s.version)
}

// String formats the operation and its response.
func (op Op) String() string {
	return fmt.Sprintf("%s -> %s (%s)", op.CallText(), op.ResponseText(), op.RouteText())
}

// RouteText says how the operation was sent.
func (op Op) RouteText() string {
	text := string(op.Route)
	if op.Command != "" {
		text += " " + op.Command
	}
	switch op.Pair.Place {
	case First:
		text += ", first in a pipeline"
	case Second:
		text += ", second in a pipeline"
	}
	return text
}

// CallText formats the operation without its response.
func (op Op) CallText() string {
	switch op.Kind {
	case Get:
		return "get"
	case Length:
		return "length"
	case Exists:
		return "exists"
	case Put:
		return fmt.Sprintf("put %d", op.Value)
	case Delete:
		return "delete"
	case Incr:
		return fmt.Sprintf("incr %d", op.Value)
	}
	if !op.HasOld {
		return fmt.Sprintf("cas absent %d", op.Value)
	}
	return fmt.Sprintf("cas %d %d", op.Old, op.Value)
}

// ResponseText formats the operation's response.
func (op Op) ResponseText() string {
	if op.End == NeverEnded {
		return "unknown"
	}
	if op.Misfit != "" {
		return op.Misfit
	}
	switch op.Kind {
	case Exists:
		if !op.Present {
			return "absent"
		}
		return "present"
	case Get:
		if !op.Present {
			return "absent"
		}
		return fmt.Sprintf("%d%s", op.Result, op.versionSuffix())
	case Put:
		return "done" + op.versionSuffix()
	case Delete:
		if !op.Present {
			return "was absent"
		}
		return "deleted"
	case Incr, Length:
		return fmt.Sprint(op.Result)
	}
	if !op.Present {
		return "refused"
	}
	return "done" + op.versionSuffix()
}

// versionSuffix formats the version in the response, if there is one.
func (op Op) versionSuffix() string {
	if op.Version == NoVersion {
		return ""
	}
	return fmt.Sprintf(" at version %d", op.Version)
}

// operations converts ops for porcupine. An open operation ends after all others, so it may
// take effect last, which is the same as never.
func operations(ops []Op) []porcupine.Operation {
	lastTime := int64(0)
	for _, op := range ops {
		lastTime = max(lastTime, int64(op.Begin))
		if op.End != NeverEnded {
			lastTime = max(lastTime, int64(op.End))
		}
	}
	list := make([]porcupine.Operation, len(ops))
	for i, op := range ops {
		list[i] = porcupine.Operation{ClientId: op.Client, Input: op, Call: int64(op.Begin), Return: min(int64(op.End), lastTime+1)}
	}
	return list
}
