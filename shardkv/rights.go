package shardkv

import (
	"bytes"
	"cmp"
	"slices"

	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// authorize checks the rights of the caller's user. u is nil if the caller is a node. If
// authorize returns false, it has taken over the call and will answer it. The commands of a
// frame are checked when it is decoded.
func (c *call) authorize(u *access.User, q *flotillav1.Request) bool {
	if u == nil {
		// A client has no user if its certificate belongs to none, and rights are not enforced.
		return !c.origin.isClient() || c.authorizeUnrestricted(c.caller.Name(), q)
	}
	if !u.On {
		return c.deny(u.RefuseOff("request"))
	}
	if u.Unrestricted() {
		for _, op := range q.Ops {
			if run := op.GetRun(); run != nil {
				// Only nodes may name a user.
				run.User = ""
				run.UserRevision = 0
				if ownership.IsCommand(run.Args) {
					// An owner records its user, so that it survives if the user gets fewer rights.
					run.User = u.Name
				}
			}
		}
		return c.authorizeUnrestricted(u.Name, q)
	}
	if r := requests.Permit(u, q); r != nil {
		return c.deny(r)
	}
	if requests.NeedsFilter(u, q) {
		if q.Ops[0].GetScan().ByShard {
			// The caller would take a shard with only unreadable keys for an empty one. This is no denial for the
			// access log, because the Go client asks on its own initiative, and then does without.
			c.answer(invalid("a count by shard cannot omit keys, but the user may read only some of its range"))
			return false
		}
		startFilteredScan(c, u, q)
		return false
	}
	return true
}

// authorizeUnrestricted is authorize for a client that may use all keys.
func (c *call) authorizeUnrestricted(user string, q *flotillav1.Request) bool {
	if r := requests.PermitUnrestricted(user, q); r != nil {
		r.User = c.caller.Name()
		return c.deny(r)
	}
	return true
}

// deny refuses a request. It returns false.
func (c *call) deny(r *access.Refusal) bool {
	c.caller.RecordRefusal(r)
	c.answer(denied(r))
	return false
}

func denied(r *access.Refusal) *flotillav1.Response {
	return &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: r.Error(), Refusal: refusals.Detail(refusals.Denied)}
}

// guardWatch wraps the function send so that it passes on only what the caller of a watch may see. If the caller
// loses the right to the watch, the wrapper sends a refusal instead, and returns an error.
func guardWatch(caller access.Caller, q *flotillav1.WatchRequest, send func(*flotillav1.WatchResponse) error) func(*flotillav1.WatchResponse) error {
	return func(r *flotillav1.WatchResponse) error {
		u := caller.User()
		if u == nil {
			return send(r)
		}
		if u.On && u.Unrestricted() {
			return send(r)
		}
		if refusal := refuseWatch(caller, u, q); refusal != nil {
			return cmp.Or(send(refusal), grpcstatus.Error(codes.PermissionDenied, refusal.Message))
		}
		for _, part := range r.Parts {
			part.Events = slices.DeleteFunc(part.Events, func(e *flotillav1.WatchEvent) bool {
				if e.Kind == flotillav1.WatchEvent_CLEAR {
					return !narrowClear(u, q, e)
				}
				return !u.MayStored(catalog.Read, e.Key)
			})
		}
		return send(r)
	}
}

// narrowClear moves the bounds of a cleared range to names that the user may read, because
// the bounds may be the names of keys. The range still covers the same readable keys.
// narrowClear returns false if it covers none in the watch's database.
func narrowClear(u *access.User, q *flotillav1.WatchRequest, e *flotillav1.WatchEvent) bool {
	if len(e.Key)+len(e.End)+len(e.Prefix) == 0 { // The range has no bounds, which is always so in a watch that reports only key names.
		return true
	}
	db, _ := keyname.Split(slices.Concat(q.Key, q.Prefix)) // Only one of the two is set.
	start, ok := firstReadable(u, db, slices.MaxFunc([][]byte{e.Key, e.Prefix}, bytes.Compare))
	if !ok || !bytes.HasPrefix(start, e.Prefix) {
		return false
	}
	if len(e.End) > 0 && bytes.Compare(start, e.End) >= 0 {
		return false
	}
	if len(e.Key)+len(e.End) > 0 {
		e.Key = start
	}
	if len(e.End) > 0 {
		e.End, _ = firstReadable(u, db, e.End)
	}
	return true
}

// firstReadable returns the first stored name at or after the name start that the user may read in a database.
// start need not lie in that database.
func firstReadable(u *access.User, db int, start []byte) (stored []byte, ok bool) {
	base := keyname.InDatabase(db, nil)
	name, isInDatabase := bytes.CutPrefix(start, base)
	switch {
	case db == 0 && keyname.IsReserved(start):
		_, name = keyname.ReservedRange()
	case !isInDatabase && bytes.Compare(start, base) > 0:
		return nil, false
	case !isInDatabase:
		name = nil
	}
	name, ok = u.NextReadable(db, name)
	if !ok {
		return nil, false
	}
	return keyname.InDatabase(db, name), true
}

// refuseWatch returns the refusal that ends a watch if the user lacks the rights for the watch, and
// otherwise nil. u is nil if no check is needed.
func refuseWatch(caller access.Caller, u *access.User, q *flotillav1.WatchRequest) *flotillav1.WatchResponse {
	if u == nil {
		return nil
	}
	r := requests.PermitWatch(u, q)
	if r == nil {
		return nil
	}
	caller.RecordRefusal(r)
	return watchRefusal(denied(r))
}
