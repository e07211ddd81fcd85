package requests

import (
	"bytes"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardkv/internal/owners"
)

// This file checks access to owners, which are leases whose keys are deleted when they end. ACL rules do not cover an
// owner's hidden records (its lease and its list of keys): these belong to the user who has opened the owner. A key joins an
// owner only if that user may write it, and so could also let it expire.

// isOwnLease reports whether a stored name is the lease of one of the user's owners.
func isOwnLease(user string, name []byte) bool {
	id, ok := ownership.OfLease(name)
	return ok && id.User() == user
}

// renewsOwnLease reports whether an operation renews the lease of one of the user's owners. Any other TTL than the
// owner's would keep its keys too long, or end them while the program still relies on them.
func renewsOwnLease(user string, op *flotillav1.Op) bool {
	e := op.GetExpire()
	id, ok := ownership.OfLease(e.GetKey())
	return ok && id.User() == user && e.TtlMs > 0 && id.HasTTL(e.TtlMs) && e.ExpireAtMs == 0
}

// PermitUnrestricted is Permit for a client that may use all keys. Even it must not change the records of owners, except
// as the Go client does for the user's own. user is the name in the client's certificate if that belongs to no user.
//
// Owners that were opened without a user are open to all such clients. So a program keeps its owners if a user is created
// for its certificate.
func PermitUnrestricted(user string, q *flotillav1.Request) *access.Refusal {
	r := protectOwnersIn(user, q)
	if r != nil && protectOwnersIn("" /* user */, q) == nil {
		return nil
	}
	return r
}

func protectOwnersIn(user string, q *flotillav1.Request) *access.Refusal {
	for _, p := range q.GetTxn().GetParts() {
		if r := protectOwners(user, p.GetOps(), p.GetOtherwise()); r != nil {
			return r
		}
	}
	return protectOwners(user, q.Ops, q.Otherwise)
}

func protectOwners(user string, branches ...[]*flotillav1.Op) *access.Refusal {
	for _, ops := range branches {
		for _, op := range ops {
			if args := op.GetRun().GetArgs(); ownership.IsCommand(args) {
				if _, r := decodeOwnCommand(user, args); r != nil {
					return r
				}
			}
			if mayChangeOwner(op) && !renewsOwnLease(user, op) {
				return access.RefuseNodeOnly(user, "this change to the records of an owner")
			}
		}
	}
	return nil
}

// mayChangeOwner reports whether a plain operation may change a record of an owner, or a page of one.
func mayChangeOwner(op *flotillav1.Op) bool {
	if c := op.GetClear(); c != nil {
		// Only a clear that begins among the reserved names includes any but those of the databases, which come first.
		beginsInReservedNames := keyname.IsReserved(c.Start) || keyname.IsReserved(c.Prefix)
		endsBeforeOwners := len(c.End) > 0 && bytes.Compare(c.End, keyname.OwnershipPrefix()) <= 0
		return beginsInReservedNames && !endsBeforeOwners && !bytes.HasPrefix(c.Prefix, keyname.OtherDatabasesPrefix())
	}
	kind, key, _, _ := wire.OpFields(op)
	return kind.Writes && keyname.IsOwnership(keyname.Owner(key))
}

// decodeOwnCommand decodes a command of package ownership. It refuses those of nodes, and those for other users' owners.
func decodeOwnCommand(user string, args [][]byte) (ownership.Command, *access.Refusal) {
	c, ok := ownership.Decode(args)
	if !ok || !c.Op.IsForClients() {
		return c, access.RefuseNodeOnly(user, "this operation")
	}
	if c.Op != ownership.Open && c.ID.User() != user {
		return c, access.RefuseNodeOnly(user, "the owner of another user")
	}
	return c, nil
}

// permitOwnerCommand is the only check of such a command, because the leader does not repeat it.
func permitOwnerCommand(u *access.User, run *flotillav1.Run) *access.Refusal {
	if len(run.Keys) > 0 || run.Once != nil {
		return access.RefuseNodeOnly(u.Name, "this operation")
	}
	c, refusal := decodeOwnCommand(u.Name, run.Args)
	if refusal != nil {
		return refusal
	}
	if r := permitEffect(u, c); r != nil {
		return r
	}
	// The declared keys are locked and fetched even if the command does not use them.
	for _, name := range run.Others {
		isOwnRecord := string(name) == string(c.ID.Lease()) || string(name) == string(c.ID.KeyList())
		if isOwnRecord && (c.ID.User() == "" || c.ID.User() == u.Name) {
			continue
		}
		if r := u.PermitKey(nil, 0, name); r != nil {
			return r
		}
	}
	return nil
}

// permitEffect checks the rights for what a command of an owner writes.
func permitEffect(u *access.User, c ownership.Command) *access.Refusal {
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
