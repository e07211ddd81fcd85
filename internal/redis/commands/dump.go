package commands

import (
	"math"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
)

func dumpFamily() family {
	return family{
		"dump":    runDump,
		"restore": runRestore,
	}
}

func runDump(c *Call) {
	k := c.key(1)
	c.answer(reply.Null())
	if k.Kind() == keyspace.KindEtcd {
		c.fail(reply.UnsupportedPrefix + "DUMP has no format for a virtual etcd: use etcdctl snapshot save")
	} else if k.Exists() {
		if v := valueOf(c.Space, k); !c.Space.Stopped() {
			c.answer(reply.Bulk(rdb.Encode(v)))
		}
	}
}

// valueOf returns the value of a key that exists.
func valueOf(space *keyspace.Space, k *keyspace.Key) rdb.Value {
	v := rdb.Value{Kind: k.Kind()}
	add := func(item []byte) bool {
		v.Items = append(v.Items, item)
		return space.MayBuild(argBytes)
	}
	defer func() { space.Frees(argBytes * len(v.Items)) }()
	switch v.Kind {
	case keyspace.KindString:
		add(k.Bytes())
	case keyspace.KindList:
		k.List().Each(0, false /* backwards */, func(_ int, item []byte) bool { return add(item) })
	case keyspace.KindSet:
		k.Set().Each(add)
	case keyspace.KindHash:
		h := k.Hash()
		hasExpiries := k.LastFieldExpiry() != 0
		h.Each(func(name, value []byte) bool {
			if hasExpiries {
				v.Expiries = append(v.Expiries, h.Expires(name))
			}
			return add(name) && add(value)
		})
	case keyspace.KindZSet:
		k.ZSet().Each(0, false /* backwards */, func(member []byte, score float64) bool {
			v.Scores = append(v.Scores, score)
			return add(member)
		})
	case keyspace.KindStream:
		v.Stream = streamOf(space, k.Stream())
	}
	return v
}

// restoreBytesMax limits how many bytes RESTORE decompresses. It leaves room for the largest element of a collection.
// For a string, the limit is raised to the size that the key can hold.
const restoreBytesMax = limits.ElementBytesMax + 4<<20

func runRestore(c *Call) {
	var o restoreOptions
	o.parse(c)
	k := c.key(1)
	if !o.replace && k.Exists() {
		c.fail("BUSYKEY Target key name already exists.")
	}
	expires := c.intArg(2)
	switch {
	case expires < 0:
		c.fail("ERR Invalid TTL value, must be >= 0")
	case expires > 0 && !o.absTTL:
		expires = min(expires, math.MaxInt64-c.Space.Now()) + c.Space.Now()
	}
	bytesMax := restoreBytesMax
	if rdb.IsString(c.arg(3)) {
		bytesMax = max(bytesMax, k.BytesMax())
	}
	v, fault := rdb.Decode(c.arg(3), rdb.Limits{Bytes: bytesMax, MayBuild: c.Space.MayBuild})
	if fault != "" {
		c.fail(fault)
	}
	if len(v.Expiries) > 0 {
		c.checkFieldExpiry(k, slices.Max(v.Expiries))
	}
	if c.failed() {
		return
	}
	k.Delete()
	setValue(c.Space, k, v)
	k.Expire(expires)
	c.answer(reply.OK())
}

// restoreOptions holds the options of RESTORE. IDLETIME and FREQ are validated, but have no effect.
type restoreOptions struct{ replace, absTTL, hasIdleTime, hasFreq bool }

func (o *restoreOptions) parse(c *Call) {
	for i := 4; i < len(c.args); i++ {
		argsLeft := len(c.args) - i - 1
		switch {
		case c.argIs(i, "replace"):
			o.replace = true
		case c.argIs(i, "absttl"):
			o.absTTL = true
		case c.argIs(i, "idletime") && argsLeft >= 1 && !o.hasFreq:
			i++
			if c.intArg(i) < 0 {
				c.fail("ERR Invalid IDLETIME value, must be >= 0")
			}
			o.hasIdleTime = true
		case c.argIs(i, "freq") && argsLeft >= 1 && !o.hasIdleTime:
			i++
			if n := c.intArg(i); n < 0 || n > 255 {
				c.fail("ERR Invalid FREQ value, must be >= 0 and <= 255")
			}
			o.hasFreq = true
		default:
			c.fail(errSyntax)
		}
	}
}

// setValue stores v in a key that does not exist yet.
func setValue(space *keyspace.Space, k *keyspace.Key, v rdb.Value) {
	switch v.Kind {
	case keyspace.KindString:
		k.SetBytes(v.Items[0], 0 /* expires */)
	case keyspace.KindList:
		l := k.List()
		for i := 0; i < len(v.Items) && !space.Stopped(); i++ {
			l.Insert(l.Len(), v.Items[i])
		}
	case keyspace.KindSet:
		s := k.Set()
		for i := 0; i < len(v.Items) && !space.Stopped(); i++ {
			s.Add(v.Items[i])
		}
	case keyspace.KindHash:
		h := k.Hash()
		for i := 0; i < len(v.Items) && !space.Stopped(); i += 2 {
			h.Put(v.Items[i], v.Items[i+1])
		}
		for i := 0; i < len(v.Expiries) && !space.Stopped(); i++ {
			h.Expire(v.Items[2*i], v.Expiries[i])
		}
	case keyspace.KindZSet:
		k.ZSet().Fill(v.Items, v.Scores)
	case keyspace.KindStream:
		setStream(k.Stream(), v.Stream)
	}
}

func streamOf(space *keyspace.Space, s *keyspace.Stream) *rdb.Stream {
	v := &rdb.Stream{StreamCounters: s.StreamCounters}
	s.Each(keyspace.EntryID{}, keyspace.MaxEntryID, false /* backwards */, func(e keyspace.Entry) bool {
		fields := e.Fields()
		v.Entries = append(v.Entries, rdb.Entry{ID: e.ID, Fields: fields})
		return space.MayBuild(argBytes * cap(fields))
	})
	for _, g := range s.Groups() {
		v.Groups = append(v.Groups, g.Value())
	}
	return v
}

func setStream(s *keyspace.Stream, v *rdb.Stream) {
	for _, e := range v.Entries {
		s.Add(e.ID, e.Fields)
	}
	s.SetCounters(v.StreamCounters)
	for _, g := range v.Groups {
		if v.LacksEntriesRead {
			g.Read = entriesReadUpTo(s, g.LastID)
		}
		s.RestoreGroup(g)
	}
}
