package store

import (
	"encoding/binary"
	"math"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Times to live, in seconds.
const (
	ttlMin = 2
	ttlMax = 9_000_000_000
	// graceMax limits the time that a lease gets anew after an election, during which its holder could not renew it.
	graceMax = 60
)

// leasesAtOnce limits the leases that one sweep ends. Another sweep follows at once.
const leasesAtOnce = 64

// leasedKeysAtOnce limits the keys that a lease loses in one sweep.
var leasedKeysAtOnce = 10_000

// ending stands for the deadline of a lease that has already lost some of its keys. Such a lease cannot be renewed.
const ending = 1

type lease struct {
	id   int64
	ttl  int64 // seconds; 0: the lease does not exist
	ends int64 // unix ms
}

// numbered is a key of the index that consists of numbers.
func numbered(letter byte, numbers ...int64) []byte {
	b := append(make([]byte, 0, 17), letter)
	for _, n := range numbers {
		b = binary.BigEndian.AppendUint64(b, uint64(n))
	}
	return b
}

// numberAt reads what numbered wrote.
func numberAt(key []byte, i int) int64 {
	if len(key) < 9+8*i {
		return 0
	}
	return int64(binary.BigEndian.Uint64(key[1+8*i:]))
}

func leasedKey(id int64, key []byte) []byte { return append(numbered(leasedKeys, id), key...) }

func (e *etcd) lease(id int64) lease {
	b, _ := e.index.Get(numbered(leases, id))
	r := reader(b)
	return lease{id: id, ttl: r.int(), ends: r.int()}
}

// firstLease returns the lease that ends first.
func (e *etcd) firstLease() (first lease) {
	e.index.Each([]byte{leaseEnds}, []byte{leaseEnds + 1}, func(key, _ []byte) bool {
		first = e.lease(numberAt(key, 1))
		return false
	})
	return first
}

// setEnd stores a lease with another end. 0 removes it.
func (e *etcd) setEnd(l lease, ends int64) {
	e.moveEnd(l, ends)
	e.leaseEnds = e.firstLease().ends
}

// moveEnd is setEnd without the head.
func (e *etcd) moveEnd(l lease, ends int64) {
	e.index.Delete(numbered(leaseEnds, l.ends, l.id))
	if ends == 0 {
		e.index.Delete(numbered(leases, l.id))
	} else {
		e.index.Put(numbered(leases, l.id), binary.AppendVarint(binary.AppendVarint(nil, l.ttl), ends))
		e.index.Put(numbered(leaseEnds, ends, l.id), nil)
	}
}

func (e *etcd) renew(l lease) { e.setEnd(l, e.now+1000*l.ttl) }

// keysOf returns the first keys of a lease.
func (e *etcd) keysOf(id int64, most int) (keys [][]byte) {
	from := leasedKey(id, nil)
	e.index.Each(from, []byte{leasedKeys + 1}, func(key, _ []byte) bool {
		if numberAt(key, 0) != id {
			return false
		}
		keys = append(keys, key[len(from):])
		return len(keys) < most && e.spend(0)
	})
	return keys
}

// revoke removes a lease with its keys, and returns how many these were. If it has more than most, it only loses so many, and ends at once.
func (e *etcd) revoke(l lease, most int) (removed int) {
	keys, ends := e.keysOf(l.id, most+1), int64(0)
	if len(keys) > most {
		keys, ends = keys[:most], ending
	}
	for _, key := range keys {
		old := e.live(key)
		e.remove(&old)
	}
	e.setEnd(l, ends)
	return len(keys)
}

// endLeases revokes the leases whose time is over, each in a revision of its own. A huge one takes several.
func (e *etcd) endLeases() {
	for n, keys := 0, 0; n < leasesAtOnce && keys < leasedKeysAtOnce && e.leaseEnds != 0 && e.leaseEnds <= e.now; n++ {
		l := e.firstLease()
		if grace := e.leadsSince + 1000*min(l.ttl, graceMax); grace > e.now && l.ends != ending {
			e.setEnd(l, grace)
			continue
		}
		keys += e.revoke(l, leasedKeysAtOnce)
		e.save()
	}
}

func (e *etcd) runGrant(q *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	l := lease{id: q.ID, ttl: max(q.TTL, ttlMin)}
	if l.id == 0 {
		l.id = 1 + e.random.Int64N(math.MaxInt64)
	}
	switch {
	case l.ttl > ttlMax:
		return nil, rpctypes.ErrGRPCLeaseTTLTooLarge
	case e.lease(l.id).ttl != 0:
		return nil, rpctypes.ErrGRPCLeaseExist
	}
	if err := e.hasRoom(0); err != nil {
		return nil, err
	}
	e.renew(l)
	return &pb.LeaseGrantResponse{Header: e.header(), ID: l.id, TTL: l.ttl}, nil
}

func (e *etcd) runRevoke(q *pb.LeaseRevokeRequest) (*pb.LeaseRevokeResponse, error) {
	l := e.lease(q.ID)
	if l.ttl == 0 {
		return nil, rpctypes.ErrGRPCLeaseNotFound
	}
	e.revoke(l, math.MaxInt32)
	return &pb.LeaseRevokeResponse{Header: e.header()}, nil
}

// Renewals asks for keep-alives of several leases.
type Renewals struct{ IDs []int64 }

// RenewalsMax limits the leases in Renewals.
const RenewalsMax = 4096

// Renewed answers Renewals.
type Renewed struct {
	ID       uint64 // of the virtual etcd
	Revision int64
	TTLs     []int64 // in the order of the request; 0: the lease has ended
}

func (e *etcd) runKeepAlives(q *Renewals) (*Renewed, error) {
	if len(q.IDs) > RenewalsMax {
		return nil, rpctypes.ErrGRPCRequestTooLarge
	}
	a := &Renewed{ID: e.tables.ID(), Revision: e.revision, TTLs: make([]int64, len(q.IDs))}
	for i, id := range q.IDs {
		if l := e.lease(id); l.ttl != 0 && l.ends != ending {
			a.TTLs[i] = l.ttl
			e.moveEnd(l, e.now+1000*l.ttl)
		}
	}
	e.leaseEnds = e.firstLease().ends
	return a, nil
}

func (e *etcd) runKeepAlive(q *pb.LeaseKeepAliveRequest) (*pb.LeaseKeepAliveResponse, error) {
	a, err := e.runKeepAlives(&Renewals{IDs: []int64{q.ID}})
	if err != nil {
		return nil, err
	}
	return &pb.LeaseKeepAliveResponse{Header: e.header(), ID: q.ID, TTL: a.TTLs[0]}, nil
}

func (e *etcd) runTimeToLive(q *pb.LeaseTimeToLiveRequest) (*pb.LeaseTimeToLiveResponse, error) {
	l := e.lease(q.ID)
	a := &pb.LeaseTimeToLiveResponse{Header: e.header(), ID: q.ID, TTL: -1, GrantedTTL: l.ttl}
	if l.ttl != 0 {
		a.TTL = max(l.ends-e.now, 0) / 1000
	}
	if q.Keys {
		a.Keys = e.keysOf(q.ID, math.MaxInt)
	}
	return a, nil
}

func (e *etcd) runLeases(*pb.LeaseLeasesRequest) (*pb.LeaseLeasesResponse, error) {
	a := &pb.LeaseLeasesResponse{Header: e.header()}
	e.index.Each([]byte{leaseEnds}, []byte{leaseEnds + 1}, func(key, _ []byte) bool {
		a.Leases = append(a.Leases, &pb.LeaseStatus{ID: numberAt(key, 1)})
		return e.spend(0)
	})
	return a, nil
}
