package requests

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
)

// For access control, each operation is treated as the equivalent Redis command.
var (
	getCommand    = catalog.ByName("get")
	existsCommand = catalog.ByName("exists")
	setCommand    = catalog.ByName("set")
	delCommand    = catalog.ByName("del")
	appendCommand = catalog.ByName("append")
	incrCommand   = catalog.ByName("incrby")
	expireCommand = catalog.ByName("pexpire")
	scanCommand   = catalog.ByName("scan")
	flushCommand  = catalog.ByName("flushdb")
)

const readWrite = catalog.Read | catalog.Write

// Permit returns a refusal if the user may not make the request, and nil otherwise. Unknown operations are refused. It
// writes the user's name into the request's Redis commands, so that the leader can check the keys that they use at run
// time.
//
// A scan is permitted if the user may read some keys of its range. The caller has to leave out the others; see NeedsFilter.
func Permit(u *access.User, q *flotillav1.Request) *access.Refusal {
	t := q.Txn
	switch {
	case len(q.Programs) > 0, t.GetRuns(), t.GetShared(), t.GetStep() == flotillav1.Txn_ASK, t.GetStep() == flotillav1.Txn_RESOLVE && t.Verdict != flotillav1.Txn_ABORTED:
		return access.RefuseNodeOnly(u.Name, "this step of a transaction")
	case t.GetTicket() != 0, t.GetStep() == flotillav1.Txn_LIFT:
		return access.RefuseNodeOnly(u.Name, "a fence")
	case NeedsFilter(u, q):
		s := q.Ops[0].GetScan()
		db, prefix, _ := databaseOfRange(s.Start, s.Prefix)
		return u.PermitListing(scanCommand, db, prefix)
	}
	for _, p := range t.GetParts() {
		if len(p.GetPrograms()) > 0 {
			return access.RefuseNodeOnly(u.Name, "this step of a transaction")
		}
		if r := permitAll(u, p.GetCompares(), p.GetOps(), p.GetOtherwise()); r != nil {
			return r
		}
	}
	return permitAll(u, q.Compares, q.Ops, q.Otherwise)
}

// NeedsFilter reports whether a request is a single scan within one database whose range includes keys that the user
// may not read.
func NeedsFilter(u *access.User, q *flotillav1.Request) bool {
	if q.Txn != nil || len(q.Ops) != 1 || len(q.Compares)+len(q.Otherwise) > 0 || q.Ops[0].GetScan() == nil {
		return false
	}
	s := q.Ops[0].GetScan()
	_, _, inOneDatabase := databaseOfRange(s.Start, s.Prefix)
	return inOneDatabase && permitOp(u, q.Ops[0]) != nil
}

func permitAll(u *access.User, compares []*flotillav1.Compare, branches ...[]*flotillav1.Op) *access.Refusal {
	for _, c := range compares {
		if r := c.GetRange(); r != nil {
			if refusal := permitRange(u, r.Start, r.Prefix); refusal != nil {
				return refusal
			}
			continue
		}
		if isOwnLease(u.Name, c.GetKey()) {
			continue
		}
		neededAccess := catalog.Read
		if t := c.GetTarget(); t == flotillav1.Compare_EXISTS || t == flotillav1.Compare_ABSENT || t == flotillav1.Compare_VERSION {
			neededAccess = 0
		}
		if r := u.PermitKey(nil, neededAccess, c.GetKey()); r != nil {
			return r
		}
	}
	for _, ops := range branches {
		for _, op := range ops {
			if r := permitOp(u, op); r != nil {
				return r
			}
		}
	}
	return nil
}

// accessForWrite returns the access that a write needs. A write that may return the stored value also needs read access.
func accessForWrite(returnsValue bool) catalog.Use {
	if returnsValue {
		return readWrite
	}
	return catalog.Write
}

func permitOp(u *access.User, op *flotillav1.Op) *access.Refusal {
	if op.GetReplacesEtcd() {
		return access.RefuseNodeOnly(u.Name, "this operation")
	}
	if isOwnLease(u.Name, op.GetGet().GetKey()) || renewsOwnLease(u.Name, op) {
		return nil
	}
	switch o := op.GetOp().(type) {
	case *flotillav1.Op_Get:
		if o.Get.GetNoValue() && u.PermitKey(existsCommand, 0, o.Get.GetKey()) == nil {
			return nil
		}
		return u.PermitKey(getCommand, catalog.Read, o.Get.GetKey())
	case *flotillav1.Op_Put:
		if p := o.Put; p.GetType() == 0 {
			return u.PermitKey(setCommand, accessForWrite(p.GetPrevious() || p.GetCondition() >= flotillav1.Put_IF_VERSION), p.GetKey())
		}
	case *flotillav1.Op_Delete:
		return u.PermitKey(delCommand, accessForWrite(o.Delete.GetPrevious() || o.Delete.GetVersion() != 0), o.Delete.GetKey())
	case *flotillav1.Op_Append:
		return u.PermitKey(appendCommand, catalog.Write, o.Append.GetKey())
	case *flotillav1.Op_Incr:
		return u.PermitKey(incrCommand, readWrite, o.Incr.GetKey())
	case *flotillav1.Op_Expire:
		return u.PermitKey(expireCommand, catalog.Write, o.Expire.GetKey())
	case *flotillav1.Op_Scan:
		return permitRange(u, o.Scan.GetStart(), o.Scan.GetPrefix())
	case *flotillav1.Op_Clear:
		return permitClear(u, o.Clear)
	case *flotillav1.Op_Run:
		return permitRun(u, o.Run)
	}
	return access.RefuseNodeOnly(u.Name, "this operation")
}

// permitRange returns a refusal unless the user may read all keys of a range.
func permitRange(u *access.User, start, storedPrefix []byte) *access.Refusal {
	if db, prefix, ok := databaseOfRange(start, storedPrefix); ok {
		return u.PermitPrefix(scanCommand, catalog.Read, db, prefix)
	}
	return access.RefuseNodeOnly(u.Name, "this operation")
}

// databaseOfRange returns the database of a range, and the prefix of its keys there. It returns false if the range may
// include keys of several databases, or internal records.
func databaseOfRange(start, storedPrefix []byte) (db int, prefix []byte, ok bool) {
	db, prefix = keyname.Split(storedPrefix)
	if keyname.IsHidden(storedPrefix) {
		return 0, nil, false
	}
	if db == 0 && keyname.IsReserved(start) {
		return 0, nil, false
	}
	return db, prefix, true
}

func permitClear(u *access.User, c *flotillav1.Clear) *access.Refusal {
	switch db, prefix, ok := databaseOfRange(c.GetStart(), c.GetPrefix()); {
	case !ok || len(c.GetStart())+len(c.GetEnd())+len(c.GetPrefix()) == 0:
		return u.Permit(access.CallOf("flushall"))
	case len(prefix) == 0:
		return u.PermitPrefix(flushCommand, catalog.Write, db, nil)
	default:
		return u.PermitPrefix(delCommand, catalog.Write, db, prefix)
	}
}

func permitRun(u *access.User, run *flotillav1.Run) *access.Refusal {
	if len(run.GetArgs()) == 0 || run.Database >= keyname.DatabaseCount {
		return access.RefuseNodeOnly(u.Name, "this operation")
	}
	run.User = u.Name
	run.UserRevision = 0
	if ownership.IsCommand(run.Args) {
		return permitOwnerCommand(u, run)
	}
	if _, r := u.PermitArgs(int(run.Database), run.Args); r != nil {
		return r
	}
	// Check all declared keys, because they are locked and fetched even if the command does not use them.
	for key := range keyname.CommandKeys(run) {
		if r := u.PermitKey(nil, 0, key); r != nil {
			return r
		}
	}
	if once := run.Once; once != nil {
		return u.PermitKey(nil, catalog.Write, once.Key)
	}
	return nil
}

// PermitWatch is Permit for a watch. The caller has to leave out the keys that the user may not read.
func PermitWatch(u *access.User, q *flotillav1.WatchRequest) *access.Refusal {
	switch db, prefix, inOneDatabase := databaseOfRange(nil, q.GetPrefix()); {
	case !u.On:
		return u.RefuseOff("watch")
	case q.GetNames():
		return u.PermitCommand(scanCommand)
	case len(q.GetKey()) > 0:
		return u.PermitKey(getCommand, catalog.Read, q.GetKey())
	case !inOneDatabase && !u.Unrestricted():
		return access.RefuseNodeOnly(u.Name, "a watch of this prefix")
	default:
		return u.PermitListing(getCommand, db, prefix)
	}
}
