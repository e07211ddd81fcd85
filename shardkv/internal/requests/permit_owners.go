package requests

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/shardkv/internal/owners"
)

// No rule of a user covers the records of an owner; see package ownership. They belong to the user who has opened the
// owner. A key joins an owner only if that user may write it, and so could also let it expire.

// isOwnLease reports whether a stored name is the lease of one of the user's owners.
func isOwnLease(u *access.User, name []byte) bool {
	id, ok := ownership.OfLease(name)
	return ok && id.User() == u.Name
}

// usesOwnLease reports whether an operation checks or renews the lease of one of the user's owners.
func usesOwnLease(u *access.User, op *flotillav1.Op) bool {
	if e := op.GetExpire(); e != nil {
		return e.TtlMs > 0 && e.ExpireAtMs == 0 && isOwnLease(u, e.Key)
	}
	return isOwnLease(u, op.GetGet().GetKey())
}

// permitOwnerCommand is the only check of such a command, because the leader does not repeat it.
func permitOwnerCommand(u *access.User, run *flotillav1.Run) *access.Refusal {
	c, ok := ownership.Decode(run.Args)
	if !ok || !c.Op.IsForClients() || len(run.Keys) > 0 || run.Once != nil {
		return access.RefuseNodeOnly(u.Name, "this operation")
	}
	if c.Op != ownership.Open && c.ID.User() != u.Name {
		return access.RefuseNodeOnly(u.Name, "the owner of another user")
	}
	// The declared keys are locked and fetched even if the command does not use them.
	for _, name := range run.Others {
		isOwnRecord := string(name) == string(c.ID.Lease()) || string(name) == string(c.ID.Roster())
		if isOwnRecord && (c.ID.User() == "" || c.ID.User() == u.Name) {
			continue
		}
		if r := u.PermitKey(nil, 0, name); r != nil {
			return r
		}
	}
	switch c.Op {
	case ownership.Open:
		return u.PermitCommand(setCommand)
	case ownership.Put:
		put, ok := owners.DecodePut(c.Operands[0])
		if !ok {
			return access.RefuseNodeOnly(u.Name, "this operation")
		}
		return permitOp(u, &flotillav1.Op{Op: &flotillav1.Op_Put{Put: put}})
	}
	return nil
}
