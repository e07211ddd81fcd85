package virtual

import (
	"context"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/flotilla-kv/flotilla/internal/etcd/lockpb"
)

func TestRoundTripsOfEtcdCalls(t *testing.T) { checkRoundTrips(t, etcdTrips) }

var etcdTrips = []tripRow{
	{"etcd Put", 1, 2, inEtcd(func(e etcdLab) { e.put() })},
	{"etcd Range", 1, 1, inEtcd(func(e etcdLab) { e.ok(e.Range(e.ctx, &pb.RangeRequest{Key: e.key})) })},
	{"etcd Range, all keys", 1, 1, inEtcd(func(e etcdLab) { e.ok(e.Range(e.ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})) })},
	{"etcd RangeStream", 1, 1, inEtcd(func(e etcdLab) { e.ok(required(e.RangeStream(e.ctx, &pb.RangeRequest{Key: e.key}))(e.tripLab).Recv()) })},
	{"etcd DeleteRange", 1, 2, inEtcd(func(e etcdLab) { e.ok(e.DeleteRange(e.ctx, &pb.DeleteRangeRequest{Key: e.key})) })},
	{"etcd Txn", 1, 2, inEtcd(func(e etcdLab) {
		unchanged := &pb.Compare{Key: e.key, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: e.revision}}
		put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: e.key}}}
		e.ok(e.Txn(e.ctx, &pb.TxnRequest{Compare: []*pb.Compare{unchanged}, Success: []*pb.RequestOp{put}}))
	})},

	{"etcd LeaseGrant", 1, 2, inEtcd(func(e etcdLab) { e.grant() })},
	{"etcd LeaseRevoke", 1, 2, inEtcd(func(e etcdLab) { e.ok(e.LeaseRevoke(e.ctx, &pb.LeaseRevokeRequest{ID: e.lease})) })},
	{"etcd LeaseTimeToLive", 1, 1, inEtcd(func(e etcdLab) { e.ok(e.LeaseTimeToLive(e.ctx, &pb.LeaseTimeToLiveRequest{ID: e.lease})) })},
	{"etcd LeaseLeases", 1, 1, inEtcd(func(e etcdLab) { e.ok(e.LeaseLeases(e.ctx, &pb.LeaseLeasesRequest{})) })},
	{"etcd LeaseKeepAlive", 1, 2, inEtcd(func(e etcdLab) {
		stream := required(e.LeaseKeepAlive(e.ctx))(e.tripLab)
		e.ok(stream.Send(&pb.LeaseKeepAliveRequest{ID: e.lease}))
		e.ok(stream.Recv())
	})},

	{"etcd Lock", 1, 2, inEtcd(func(e etcdLab) { e.lock() })},
	{"etcd Unlock", 1, 2, inEtcd(func(e etcdLab) {
		release := &lockpb.Release{Key: e.lock()}
		e.begin()
		e.ok(e.etcd.Invoke(e.ctx, "/v3lockpb.Lock/Unlock", release, new(lockpb.Done)))
	})},
	{"etcd Campaign", 1, 2, inEtcd(func(e etcdLab) {
		e.ok(e.etcd.Invoke(e.ctx, "/v3electionpb.Election/Campaign", &lockpb.Claim{Name: e.key, Lease: e.lease}, new(lockpb.Elected)))
	})},
	{"etcd Status", 1, 1, inEtcd(func(e etcdLab) { e.ok(pb.NewMaintenanceClient(e.etcd).Status(e.ctx, &pb.StatusRequest{})) })},

	{"etcd Watch, on an open stream", 1, 1, inEtcd(func(e etcdLab) { e.watch(e.beginWithWatch()) })},
	{"etcd Watch, from the write", 2, 3, inEtcd(func(e etcdLab) {
		stream := e.beginWithWatch()
		e.put()
		e.ok(stream.Recv())
	})},
	{"etcd Compact", 1, 2, inEtcd(func(e etcdLab) { e.ok(e.Compact(e.ctx, &pb.CompactionRequest{Revision: e.revision})) })},
}

// etcdLab is a client of the etcd port that has written one key with a lease.
type etcdLab struct {
	*tripLab
	pb.KVClient
	pb.LeaseClient
	// ctx ends with the row.
	ctx             context.Context
	key             []byte
	lease, revision int64
}

func inEtcd(run func(etcdLab)) func(*tripLab) {
	return func(l *tripLab) {
		ctx, cancel := context.WithCancel(l.ctx)
		defer cancel()
		e := etcdLab{tripLab: l, KVClient: pb.NewKVClient(l.etcd), LeaseClient: pb.NewLeaseClient(l.etcd), ctx: ctx, key: []byte(l.prefix)}
		e.lease = e.grant()
		e.revision = e.put()
		l.begin()
		run(e)
	}
}

func (e etcdLab) grant() (lease int64) {
	return required(e.LeaseGrant(e.ctx, &pb.LeaseGrantRequest{TTL: 600}))(e.tripLab).ID
}

func (e etcdLab) put() (revision int64) {
	return required(e.Put(e.ctx, &pb.PutRequest{Key: e.key, Lease: e.lease}))(e.tripLab).Header.Revision
}

func (e etcdLab) lock() (key []byte) {
	locked := new(lockpb.Locked)
	e.ok(e.etcd.Invoke(e.ctx, "/v3lockpb.Lock/Lock", &lockpb.Claim{Name: e.key, Lease: e.lease}, locked))
	return locked.Key
}

func (e etcdLab) beginWithWatch() pb.Watch_WatchClient {
	stream := required(pb.NewWatchClient(e.etcd).Watch(e.ctx))(e.tripLab)
	e.watch(stream)
	time.Sleep(waiterSetUpMax)
	e.begin()
	return stream
}

// watch returns when the node has confirmed a watch of the key.
func (e etcdLab) watch(stream pb.Watch_WatchClient) {
	e.ok(stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: e.key}}}))
	e.ok(stream.Recv())
}
