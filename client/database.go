package client

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
)

// Databases is the number of databases in a cluster. Redis clients see the same databases.
const Databases = keyname.DatabaseCount

// noDatabase is the database of a client whose requests name their keys as they are stored.
const noDatabase = -1

// Database returns a client for database n, from 0 to 15. Each database is a separate key space. The returned client
// shares its connections with c, and closing either closes both. New returns a client for database 0.
func (c *Client) Database(n int) *Client {
	if n < 0 || n > Databases {
		// With this invalid number, all requests are refused.
		n = Databases
	}
	return &Client{shared: c.shared, database: n}
}

// withStoredKeys returns the request with its keys translated to the names under which the client's database stores
// them. Outside database 0 it refuses a frame, because it cannot translate commands that are already encoded.
func (c *Client) withStoredKeys(q *flotillav1.Request) (*flotillav1.Request, error) {
	if c.database == noDatabase {
		return q, nil
	}
	if c.database != 0 && len(q.GetFrame()) > 0 {
		return nil, fmt.Errorf("%w: a frame names its keys as they are stored", ErrInvalid)
	}
	if c.database != 0 {
		q = proto.Clone(q).(*flotillav1.Request)
	}
	mapper := keyMapper{database: c.database}
	for _, cmp := range q.GetCompares() {
		mapper.mapKey(&cmp.Key)
		if r := cmp.Range; r != nil {
			mapper.mapKey(&r.Start)
			mapper.mapKey(&r.End)
			mapper.mapPrefix(&r.Prefix)
		}
	}
	for _, ops := range [2][]*flotillav1.Op{q.GetOps(), q.GetOtherwise()} {
		for _, op := range ops {
			mapper.mapOp(op)
		}
	}
	return q, mapper.err()
}

// keyMapper rewrites keys in place to the names under which a database stores them. It never modifies a request for
// database 0, because such requests are not cloned and may be read concurrently.
type keyMapper struct {
	database int
	// sawReserved is true if a caller's key began with the prefix that is reserved for stored names; see
	// keyname.IsReserved.
	sawReserved bool
}

func (m *keyMapper) err() error {
	switch {
	case m.database >= Databases:
		return fmt.Errorf("%w: there are only the databases 0 to %d", ErrInvalid, Databases-1)
	case m.sawReserved:
		return fmt.Errorf("%w: no key can begin with the bytes ff fe 66 6c 6f 74 00 ff", ErrInvalid)
	}
	return nil
}

// mapKey rewrites a key, or a bound of a range. An empty one stays empty. So does the lease of an Owner,
// which is in no database.
func (m *keyMapper) mapKey(name *[]byte) {
	if _, isLease := ownership.OfLease(*name); len(*name) > 0 && !isLease {
		m.mapPrefix(name)
	}
}

func (m *keyMapper) mapPrefix(name *[]byte) {
	m.sawReserved = m.sawReserved || keyname.IsReserved(*name)
	if m.database != 0 {
		*name = keyname.InDatabase(m.database, *name)
	}
}

func (m *keyMapper) mapOp(op *flotillav1.Op) {
	switch o := op.GetOp().(type) {
	case *flotillav1.Op_Get:
		m.mapKey(&o.Get.Key)
	case *flotillav1.Op_Put:
		m.mapKey(&o.Put.Key)
	case *flotillav1.Op_Delete:
		m.mapKey(&o.Delete.Key)
	case *flotillav1.Op_Append:
		m.mapKey(&o.Append.Key)
	case *flotillav1.Op_Incr:
		m.mapKey(&o.Incr.Key)
	case *flotillav1.Op_Expire:
		m.mapKey(&o.Expire.Key)
	case *flotillav1.Op_Splice:
		m.mapKey(&o.Splice.Key)
	case *flotillav1.Op_Scan:
		m.mapKey(&o.Scan.Start)
		m.mapKey(&o.Scan.End)
		m.mapPrefix(&o.Scan.Prefix)
	case *flotillav1.Op_Clear:
		m.mapKey(&o.Clear.Start)
		m.mapKey(&o.Clear.End)
		m.mapPrefix(&o.Clear.Prefix)
	case *flotillav1.Op_Run:
		if m.database != 0 {
			o.Run.Database = uint32(m.database)
		}
	}
}

// userKey removes the database prefix from a stored key.
func userKey(stored []byte) []byte {
	_, name := keyname.Split(stored)
	return name
}
