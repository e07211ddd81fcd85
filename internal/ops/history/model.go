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

// model is the model of a single key.
func model() porcupine.Model {
	return porcupine.Model{
		Init: func() any { return keyState{} },
		Step: func(state, input, output any) (bool, any) {
			return step(state.(keyState), input.(Op))
		},
		Hash:              func(state any) uint64 { return state.(keyState).hash() },
		DescribeOperation: func(input, _ any) string { return input.(Op).String() },
		DescribeState:     func(state any) string { return state.(keyState).String() },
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

// step applies an operation, and reports whether its response is possible.
func step(s keyState, op Op) (bool, any) {
	isOpen := op.End == NeverEnded
	switch op.Kind {
	case Get:
		if op.Present != s.present || s.present && op.Result != s.value {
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
func (s keyState) write(value int64, version uint64, versionUnknown bool) (bool, any) {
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
func (s keyState) withVersion(version uint64) (bool, any) {
	switch {
	case version == NoVersion || s.version == version && version != 0:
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
func (op Op) String() string { return op.CallText() + " -> " + op.ResponseText() }

// CallText formats the operation without its response.
func (op Op) CallText() string {
	switch op.Kind {
	case Get:
		return "get"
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
	switch op.Kind {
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
	case Incr:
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
