package door

import (
	"bufio"
	"bytes"
	"context"
	"hash/crc32"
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

func (s *Server) admitAndDescribe(ctx context.Context) (d described, err error) {
	if d.admitted, err = s.admit(ctx, catalog.Read); err == nil {
		d.Info, err = s.describe(ctx, d.admitted)
	}
	return d, err
}

// clusterService leaves all changes of members unimplemented.
type clusterService struct {
	pb.UnimplementedClusterServer
	s *Server
}

// MemberList names the host that the client has used. With another one, clients that follow the list would leave their virtual etcd.
func (v *clusterService) MemberList(ctx context.Context, _ *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	d, err := v.s.admitAndDescribe(ctx)
	if err != nil {
		return nil, err
	}
	url := "http://" + d.authority
	if v.s.options.TLS != nil {
		url = "https://" + d.authority
	}
	return &pb.MemberListResponse{Header: d.header(), Members: []*pb.Member{{ID: d.ID, Name: d.Name, PeerURLs: []string{url}, ClientURLs: []string{url}}}}, nil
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
	a := &pb.HashKVResponse{Header: d.header(), CompactRevision: d.Compacted, HashRevision: q.Revision}
	if q.Revision <= 0 {
		a.HashRevision = d.Revision
	}
	table := crc32.MakeTable(crc32.Castagnoli)
	err = d.Pages(ctx, virtual.All(a.HashRevision), func(page *pb.RangeResponse) error {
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
	out := bufio.NewWriterSize(&blobs{v.s, a, stream}, blobBytes)
	if err := snapshot.Save(ctx, a.Retrying(), v.s.options.TempDir, out); err != nil {
		return err
	}
	return out.Flush()
}

// blobTimeout is how long a client may take to read a piece. The snapshots of other etcds may be waiting.
const blobTimeout = 30 * time.Second

// blobs sends a snapshot, as long as the caller may read it.
type blobs struct {
	s      *Server
	call   *admitted
	stream pb.Maintenance_SnapshotServer
}

// Write implements io.Writer.
func (b *blobs) Write(blob []byte) (int, error) {
	if err := b.s.mayRead(b.call); err != nil {
		return 0, err
	}
	r, sent := &pb.SnapshotResponse{Blob: bytes.Clone(blob), Version: clusterVersion}, make(chan error, 1)
	go func() { sent <- b.stream.Send(r) }() // it ends with the call
	select {
	case err := <-sent:
		return len(blob), err
	case <-time.After(blobTimeout):
		return 0, status.Error(codes.DeadlineExceeded, "the client does not read the snapshot")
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
	open := v.s.userOf(v.s.options.Users.Table(), &caller{user: access.Default, anonymous: true}) != nil
	return &pb.AuthStatusResponse{Header: store.Header(0, 0), Enabled: !open}, nil
}
