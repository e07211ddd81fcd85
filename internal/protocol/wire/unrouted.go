package wire

import (
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// isAllowedUnrouted reports whether a request without a group may have a field. The client of such an unrouted request
// leaves it to the node to find the groups. The node forwards it with its own rights, so a new field is refused until
// somebody has checked that the rules of users cover it.
func isAllowedUnrouted(field protoreflect.Name) bool {
	switch field {
	case "id", "timeout_ms", "grace_ms", "patience_ms", "shard", "session", "consistency", "staleness_ms", "follower",
		"compares", "ops", "otherwise", "times", "moment", "owner", "reply_bytes", "independently":
		return true
	}
	return false
}

// CheckUnrouted returns an error if a request has something that only makes sense for a given group. The error is meant
// for the caller.
func CheckUnrouted(q *flotillav1.Request) (err error) {
	if q.GetOutcome() != nil {
		return errors.New("a request without a group cannot ask for an outcome: repeat the write with the same session instead")
	}
	q.ProtoReflect().Range(func(field protoreflect.FieldDescriptor, _ protoreflect.Value) bool {
		if !isAllowedUnrouted(field.Name()) {
			err = fmt.Errorf("a request without a group cannot have the field %s", field.Name())
		}
		return err == nil
	})
	isForOneShard := func(op *flotillav1.Op) bool { return op.GetScan().GetByShard() || op.GetScan().GetPlaceBefore() != 0 }
	switch {
	case err != nil:
		return err
	case slices.ContainsFunc(q.GetOps(), isForOneShard), slices.ContainsFunc(q.GetOtherwise(), isForOneShard):
		return errors.New("a scan without a group cannot have by_shard or place_before")
	case slices.ContainsFunc(q.GetCompares(), func(c *flotillav1.Compare) bool { return c.GetRange() != nil }):
		return errors.New("a request without a group cannot compare a range")
	case q.GetSession() != nil:
		return checkSession(q.GetSession())
	}
	return nil
}

// birthMsMin tells Unix milliseconds from Unix seconds. It lies in the year 1973 or 5138, respectively.
const birthMsMin = 100_000_000_000

// checkSession refuses a session that lacks a field. Its write could be taken for the repetition of another.
func checkSession(s *flotillav1.Session) error {
	switch {
	case s.ClientId == 0:
		return errors.New("the session needs client_id, a random number other than 0")
	case s.BirthMs < birthMsMin:
		return errors.New("the session needs birth_ms, its start in Unix milliseconds")
	case s.Seq == 0:
		return errors.New("the session needs seq, which is 1 for its first write and ascends")
	}
	return nil
}
