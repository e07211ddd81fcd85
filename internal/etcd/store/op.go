package store

import (
	"encoding"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
)

// The operations. Their names must not change, because nodes of different releases exchange them. TxnOp chooses between
// Txn and ReadTxn.
var (
	Range      = define("range", readOnly, (*etcd).runRange)
	Put        = define("put", quick, (*etcd).runPut)
	Delete     = define("delete", runsWhenFull, (*etcd).runDelete)
	Txn        = define("txn", quick, (*etcd).runTxn)
	ReadTxn    = define("readtxn", readOnly, (*etcd).runTxn)
	Compact    = define("compact", quick|runsWhenFull, (*etcd).runCompact)
	Hold       = define("hold", quick|runsWhenFull|anySize, (*etcd).runHold)
	ReadEvents = define("events", readOnly, (*etcd).runEvents)

	Grant      = define("grant", quick, (*etcd).runGrant)
	Revoke     = define("revoke", runsWhenFull, (*etcd).runRevoke)
	KeepAlive  = define("keepalive", quick|runsWhenFull, (*etcd).runKeepAlive)
	KeepAlives = define("keepalives", runsWhenFull|anySize, (*etcd).runKeepAlives)
	TimeToLive = define("timetolive", readOnly, (*etcd).runTimeToLive)
	Leases     = define("leases", readOnly, (*etcd).runLeases)

	Describe  = define("describe", readOnly|management, (*etcd).runDescribe)
	Create    = define("create", creation|management, (*etcd).runCreate)
	Configure = define("configure", management, (*etcd).runConfigure)
	Load      = define("load", management, (*etcd).runLoad)
	Drop      = define("drop", management, (*etcd).runDrop)
	DropIf    = define("dropif", management, (*etcd).runDropIf)
)

// Op is an operation with a request Q and a response A. It travels as the command
//
//	etcd KEY OPERATION REQUEST
//
// The command is not available at the Redis port or in scripts, and only unrestricted users may send it.
type Op[Q, A any] struct {
	name  string
	flags flags
}

const command = "etcd"

type flags uint8

const (
	// readOnly marks a read-only operation.
	readOnly flags = 1 << iota
	// quick marks an operation that usually takes microseconds.
	quick
	// management marks a management operation. It also runs during an import, and its request may have any size.
	management
	// creation marks an operation that requires the etcd not to exist.
	creation
	// runsWhenFull marks an operation that may run when disks are nearly full, because it frees space or needs no more.
	runsWhenFull
	// anySize marks an operation whose request is built by a node, and may exceed MaxRequestBytes.
	anySize
)

type operation struct {
	flags flags
	run   func(e *etcd, request []byte) (response []byte, err error)
}

var operations = make(map[string]operation)

func define[Q, A any](name string, f flags, run func(*etcd, *Q) (*A, error)) Op[Q, A] {
	operations[name] = operation{f, func(e *etcd, request []byte) ([]byte, error) {
		q := new(Q)
		if err := unmarshal(request, q); err != nil {
			return nil, status.Errorf(codes.InvalidArgument, "the request is malformed: %v", err)
		}
		a, err := run(e, q)
		if err != nil {
			return nil, err
		}
		return marshal(a)
	}}
	return Op[Q, A]{name, f}
}

// Drops reports whether a command deletes a virtual etcd, and returns its name.
func Drops(args [][]byte) (name string, ok bool) {
	if !IsCommand(args) || len(args) < 3 || (string(args[2]) != Drop.name && string(args[2]) != DropIf.name) {
		return "", false
	}
	return NameOf(string(args[1]))
}

// IsRead reports whether the operation changes nothing.
func (o Op[Q, A]) IsRead() bool { return o.flags&readOnly != 0 }

// Args returns the command that runs the operation on a virtual etcd. The key is argument 1.
func (o Op[Q, A]) Args(name string, q *Q) ([][]byte, error) {
	request, err := marshal(q)
	return [][]byte{[]byte(command), []byte(Key(name)), []byte(o.name), request}, err
}

// Response decodes the reply of the command. An error has a gRPC status.
func (o Op[Q, A]) Response(r reply.Reply) (*A, error) {
	if r.IsError() {
		number, message, _ := strings.Cut(r.Text, " ")
		code, err := strconv.ParseUint(number, 10, 8)
		if err != nil {
			// The leader has refused the command without running it.
			return nil, status.Error(codes.FailedPrecondition, r.Text)
		}
		return nil, status.Error(codes.Code(code), message)
	}
	a := new(A)
	if err := unmarshal(r.Data, a); err != nil {
		return nil, status.Errorf(codes.Internal, "the response is malformed: %v", err)
	}
	return a, nil
}

// marshal encodes v as protobuf or in its own binary format if it has one, and otherwise as JSON.
func marshal(v any) ([]byte, error) {
	switch v := v.(type) {
	case proto.Message:
		return proto.Marshal(v)
	case encoding.BinaryMarshaler:
		return v.MarshalBinary()
	}
	return json.Marshal(v)
}

func unmarshal(b []byte, v any) error {
	switch v := v.(type) {
	case proto.Message:
		return proto.Unmarshal(b, v)
	case encoding.BinaryUnmarshaler:
		return v.UnmarshalBinary(b)
	}
	return json.Unmarshal(b, v)
}

// IsCommand reports whether args is a command made by Op.Args.
func IsCommand(args [][]byte) bool { return len(args) == 4 && string(args[0]) == command }

// IsQuick reports whether args is an operation that usually takes microseconds.
func IsQuick(args [][]byte) bool {
	return IsCommand(args) && operations[string(args[2])].flags&quick != 0
}

// RunsOnFullDisk reports whether args is an operation that must run even if disks are nearly full, because it renews leases or
// frees space.
func RunsOnFullDisk(args [][]byte) bool {
	if !IsCommand(args) {
		return false
	}
	if string(args[2]) == Txn.name {
		// Transactions are used to release locks, and by Kubernetes to delete keys.
		q := new(pb.TxnRequest)
		return proto.Unmarshal(args[3], q) == nil && !txnPuts(q)
	}
	return operations[string(args[2])].flags&runsWhenFull != 0
}

// Run runs a command that Op.Args has made. If the reply is an error, nothing has changed.
func Run(env *commands.Env, args [][]byte) reply.Reply {
	return replyOf(run(env, args[1], operations[string(args[2])], args[3]))
}

func replyOf(response []byte, err error) reply.Reply {
	if err != nil {
		s := status.Convert(err)
		return reply.Error(fmt.Sprintf("%d %s", s.Code(), s.Message()))
	}
	return reply.Bulk(response)
}

func run(env *commands.Env, key []byte, op operation, request []byte) ([]byte, error) {
	name, isEtcdKey := NameOf(string(key))
	if op.run == nil || !isEtcdKey {
		return nil, status.Error(codes.Unimplemented, "the leader does not know this operation")
	}
	e := newEtcd(env, env.Space.Key(key))
	e.name = name
	if op.flags&readOnly != 0 {
		e.responseBytesLeft = limits.RequestResultBytesMax
	}
	switch exists := e.key.Exists(); {
	case !e.key.Is(keyspace.KindEtcd):
		return nil, status.Errorf(codes.FailedPrecondition, "the key %s has a value of the type %v"+otherTypeSuffix, key,
			e.key.Kind())
	case exists && op.flags&creation != 0:
		return nil, status.Errorf(codes.AlreadyExists, "the virtual etcd %s exists already", name)
	case !exists && op.flags&creation == 0:
		return nil, ErrMissing(name)
	}
	e.open()
	switch {
	case op.flags&management != 0:
	case e.loading != 0:
		return nil, status.Errorf(codes.FailedPrecondition, "the import of the virtual etcd %s is not complete", name)
	case op.flags&(readOnly|anySize) == 0 && int64(len(request)) > e.MaxRequestBytes:
		return nil, rpctypes.ErrGRPCRequestTooLarge
	}
	oldHead, oldBytes := e.head, e.tables.Bytes()
	response, err := op.run(e, request)
	if err == nil && (e.changeCount > 0 || e.head != oldHead) {
		e.finishWrite(e.tables.Bytes() - oldBytes)
	}
	return response, err
}

// finishWrite saves the etcd after an operation that has changed it.
func (e *etcd) finishWrite(addedBytes int) {
	changeCount := int(e.changeCount)
	e.completeRevision()
	if e.loading == 0 {
		e.compactAutomatically()
		e.sweepAfterWrite(changeCount, addedBytes)
	}
	e.save()
}

// newEtcd lets the current command change virtual etcds.
func newEtcd(env *commands.Env, key *keyspace.Key) *etcd {
	env.Space.GuardEtcds(false)
	return &etcd{space: env.Space, key: key, now: env.Space.Now(), leaderSinceMs: env.LeadsSince, random: env.Random,
		responseBytesLeft: limits.ProgramResultBytesMax}
}

// Sweep revokes expired leases, makes a planned compaction, and removes compacted history. It returns false if the key is
// not a virtual etcd.
func Sweep(env *commands.Env, key []byte) bool {
	e := newEtcd(env, env.Space.Key(key))
	if e.key.Kind() != keyspace.KindEtcd {
		return false
	}
	e.open()
	oldHead := e.head
	if e.loading == 0 {
		e.endLeases()
		e.compactAutomatically()
		e.sweepInRounds()
	}
	if e.head != oldHead {
		e.save()
	}
	return true
}
