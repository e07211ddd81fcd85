package door

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"hash/crc32"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/internal/etcd/snapshot"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// The release of etcd whose features the port has. Kubernetes decides by it what it may ask for.
const (
	serverVersion  = "3.6.0"
	clusterVersion = "3.6.0"
)

// described is a call that has been admitted, with the state of its virtual etcd.
type described struct {
	*admitted
	*store.Info
}

func (d described) header() *pb.ResponseHeader { return store.Header(d.ID, d.Revision) }

func (s *Server) admitAndDescribe(ctx context.Context) (described, error) {
	return s.admitAndDescribeAs(ctx, purpose{turns: s.turns, use: catalog.Read})
}

func (s *Server) admitAndDescribeAs(ctx context.Context, p purpose) (d described, err error) {
	if d.admitted, err = s.admitAs(ctx, p); err == nil {
		d.Info, err = s.describe(ctx, d.admitted)
	}
	return d, err
}

// clusterService leaves all changes of members unimplemented.
type clusterService struct {
	pb.UnimplementedClusterServer
	s *Server
}

// MemberList names one member with the addresses of several nodes. Some clients replace their endpoints by these.
//
// Patroni asks before it logs in, and so has no virtual etcd yet. A caller who has to log in is only told what it has
// called.
func (v *clusterService) MemberList(ctx context.Context, _ *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	d, err := v.s.admitAndDescribe(ctx)
	c, _ := callerOf(ctx) // err is about that too
	header, m, addrs := store.Header(0, 0), &pb.Member{Name: cmp.Or(c.etcd, store.Default)}, c.endpoints
	switch {
	case err == nil:
		header, m.ID, m.Name = d.header(), d.ID, d.Name
		fallthrough
	case errors.Is(err, store.ErrUnnamed):
		up := v.s.options.Nodes()
		addrs = addressesFor(c.endpoints, m.Name, up, v.s.roster.former(up, v.s.options.Client.Map()))
	case !errors.Is(err, rpctypes.ErrGRPCUserEmpty):
		return nil, err
	}
	scheme := "http://"
	if v.s.options.TLS != nil {
		scheme = "https://"
	}
	for _, addr := range addrs {
		m.ClientURLs = append(m.ClientURLs, scheme+addr)
	}
	m.PeerURLs = m.ClientURLs[:1]
	return &pb.MemberListResponse{Header: header, Members: []*pb.Member{m}}, nil
}

type maintenanceService struct {
	pb.UnimplementedMaintenanceServer
	s *Server
}

func (v *maintenanceService) Status(ctx context.Context, _ *pb.StatusRequest) (*pb.StatusResponse, error) {
	d, err := v.s.admitAndDescribe(ctx)
	if err != nil {
		return nil, err
	}
	return &pb.StatusResponse{
		Header: d.header(), Version: serverVersion, StorageVersion: clusterVersion, DbSize: d.Bytes, DbSizeInUse: d.Bytes, DbSizeQuota: d.MaxBytes,
		Leader: d.ID, RaftTerm: 1, RaftIndex: uint64(d.Revision), RaftAppliedIndex: uint64(d.Revision), DowngradeInfo: new(pb.DowngradeInfo),
	}, nil
}

// Alarm reports none: a virtual etcd that was full takes writes again as soon as it has room.
func (v *maintenanceService) Alarm(ctx context.Context, q *pb.AlarmRequest) (*pb.AlarmResponse, error) {
	d, err := v.s.admitAndDescribe(ctx)
	switch {
	case err != nil:
		return nil, err
	case q.Action == pb.AlarmRequest_ACTIVATE:
		return nil, status.Error(codes.Unimplemented, "a virtual etcd has no alarms")
	}
	return &pb.AlarmResponse{Header: d.header()}, nil
}

func (v *maintenanceService) Defragment(ctx context.Context, _ *pb.DefragmentRequest) (*pb.DefragmentResponse, error) {
	d, err := v.s.admitAndDescribe(ctx)
	if err != nil {
		return nil, err
	}
	return &pb.DefragmentResponse{Header: d.header()}, nil
}

// HashKV sums the keys as they were at a revision. etcd sums its history too, so only virtual etcds can be compared.
func (v *maintenanceService) HashKV(ctx context.Context, q *pb.HashKVRequest) (*pb.HashKVResponse, error) {
	d, err := v.s.admitAndDescribe(ctx)
	if err != nil {
		return nil, err
	}
	a := &pb.HashKVResponse{Header: d.header(), CompactRevision: cmp.Or(d.Compacted, -1), HashRevision: q.Revision}
	if q.Revision <= 0 {
		a.HashRevision = d.Revision
	}
	table := crc32.MakeTable(crc32.Castagnoli)
	memory := v.s.newReplyMemory(ctx)
	defer memory.release()
	err = d.Within(memory).Pages(ctx, virtual.All(a.HashRevision), func(page *pb.RangeResponse) error {
		b, err := proto.MarshalOptions{Deterministic: true}.Marshal(&pb.RangeResponse{Kvs: page.Kvs})
		a.Hash = crc32.Update(a.Hash, table, b)
		return err
	})
	if err != nil {
		return nil, err
	}
	return a, nil
}

func (v *maintenanceService) Hash(ctx context.Context, _ *pb.HashRequest) (*pb.HashResponse, error) {
	a, err := v.HashKV(ctx, new(pb.HashKVRequest))
	if err != nil {
		return nil, err
	}
	return &pb.HashResponse{Header: a.Header, Hash: a.Hash}, nil
}

// blobBytes is the size of the pieces of a snapshot.
const blobBytes = 32 << 10

func (v *maintenanceService) Snapshot(_ *pb.SnapshotRequest, stream pb.Maintenance_SnapshotServer) error {
	ctx := stream.Context()
	a, err := v.s.admit(ctx, catalog.Read)
	if err != nil {
		return err
	}
	select {
	case v.s.snapshots <- struct{}{}:
		defer func() { <-v.s.snapshots }()
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
	return snapshot.Save(ctx, a.Retrying(), v.s.options.TempDir, &blobs{s: v.s, call: a, stream: stream})
}

// blobs sends a snapshot, as long as the caller may read it.
type blobs struct {
	s      *Server
	call   *admitted
	stream pb.Maintenance_SnapshotServer
	left   int64 // bytes
}

// Expect takes the size of the snapshot; see snapshot.Save.
func (b *blobs) Expect(bytes int64) { b.left = bytes }

// Write implements io.Writer.
func (b *blobs) Write(data []byte) (int, error) {
	for blob := range slices.Chunk(data, blobBytes) {
		if err := b.s.mayRead(b.call); err != nil {
			return 0, err
		}
		b.left -= int64(len(blob))
		r := &pb.SnapshotResponse{Blob: bytes.Clone(blob), RemainingBytes: uint64(max(b.left, 0)),
			Version: clusterVersion}
		if err := sendInTime(func() error { return b.stream.Send(r) }); err != nil { // other snapshots may be waiting
			return 0, err
		}
	}
	return len(data), nil
}

// sendTimeout is how long a client may leave a piece of a snapshot waiting.
const sendTimeout = 30 * time.Second

// sendInTime sends a message. If that takes too long, it returns an error, with which the call must end.
func sendInTime(send func() error) error {
	sent := make(chan error, 1)
	go func() { sent <- send() }() // it ends with the call
	select {
	case err := <-sent:
		return err
	case <-time.After(sendTimeout):
		return status.Error(codes.DeadlineExceeded, "the client does not read its responses")
	}
}

// authService only logs in. Users are those of the cluster, and etcd's calls do not change them.
type authService struct {
	pb.UnimplementedAuthServer
	s *Server
}

func (v *authService) Authenticate(ctx context.Context, q *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	if v.s.options.Users.Table().Provisional {
		return nil, errStarting
	}
	c, _ := callerOf(ctx) // an old token does not matter
	c.login(q.Name, q.Password)
	if v.s.ignoresLogin(v.s.options.Users.Table(), &c) {
		return nil, rpctypes.ErrGRPCAuthNotEnabled
	}
	if v.s.userOf(v.s.options.Users.Table(), &c) == nil {
		v.s.refused(&c, &access.Refusal{User: q.Name, Reason: access.ReasonAuth, Object: "Authenticate"})
		return nil, rpctypes.ErrGRPCAuthFailed
	}
	return &pb.AuthenticateResponse{Header: store.Header(0, 0), Token: tokenOf(q.Name, q.Password)}, nil
}

func (v *authService) AuthStatus(context.Context, *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	if v.s.options.Users.Table().Provisional {
		return nil, errStarting
	}
	open := v.s.isOpen(v.s.options.Users.Table())
	return &pb.AuthStatusResponse{Header: store.Header(0, 0), Enabled: !open}, nil
}
