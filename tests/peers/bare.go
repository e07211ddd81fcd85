package main

import (
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/mem"
)

// A bare member does only the minimum that a replicated, durable map over gRPC
// needs. It has no terms, elections, groups or retries, and writes one log record
// for all waiting commands. It is not a database, but an upper bound on what such
// a database can achieve on the machine.
//
// A message is a sequence of commands, or a sequence of their responses:
//
//	command   key length (2 bytes), value length (4 bytes), key, value
//	response  value length (4 bytes), value
//
// A command without a value is a read. Integers are little-endian.
const (
	commandHeaderBytes = 6
	answerHeaderBytes  = 4
)

func appendCommand(buf []byte, key string, value []byte) []byte {
	buf = binary.LittleEndian.AppendUint16(buf, uint16(len(key)))
	buf = binary.LittleEndian.AppendUint32(buf, uint32(len(value)))
	return append(append(buf, key...), value...)
}

// cutCommand splits the first command off a message.
func cutCommand(m []byte) (command, key, value, rest []byte) {
	keyEnd := commandHeaderBytes + int(binary.LittleEndian.Uint16(m))
	end := keyEnd + int(binary.LittleEndian.Uint32(m[2:]))
	return m[:end], m[commandHeaderBytes:keyEnd], m[keyEnd:end], m[end:]
}

// bareCodec sends bytes unchanged. It does not copy them, so the sender must not change them afterwards.
type bareCodec struct{}

func (bareCodec) Name() string { return "bare" }

func (bareCodec) Marshal(m any) (mem.BufferSlice, error) {
	return mem.BufferSlice{mem.SliceBuffer(*m.(*[]byte))}, nil
}

func (bareCodec) Unmarshal(data mem.BufferSlice, m any) error {
	*m.(*[]byte) = data.Materialize()
	return nil
}

// A member accepts two kinds of streams: from a client, and from the leader.
const (
	bareClient = "/bare/Client"
	bareFollow = "/bare/Follow"
)

// openBare opens a stream to a member.
func openBare(ctx context.Context, address, method string) (grpc.ClientStream, error) {
	conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(bareWindow), grpc.WithStaticConnWindowSize(bareWindow),
		grpc.WithDefaultCallOptions(grpc.ForceCodecV2(bareCodec{})))
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	return conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
}

// bareWindow is the size of gRPC's flow-control windows, in bytes.
const bareWindow = 8 << 20

// bareMember is one of three members. The one that is given followers is the leader.
type bareMember struct {
	log       *os.File
	logOffset int64
	values    map[string][]byte
	followers []grpc.ClientStream
	requests  chan bareRequest
	// acks receives the number of each round that a follower has stored. A round is one message from the leader.
	acks chan int
}

type bareRequest struct {
	stream   grpc.ServerStream
	commands []byte
}

// runBareMember runs one member until ctx is canceled.
func runBareMember(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("bare-member", flag.ContinueOnError)
	dir := flags.String("dir", "", "")
	listen := flags.String("listen", "", "")
	followers := flags.String("followers", "", "")
	if err := flags.Parse(args); err != nil {
		return err
	}
	m := &bareMember{values: make(map[string][]byte), requests: make(chan bareRequest, 1024), acks: make(chan int, 1024)}
	if err := m.openLog(*dir); err != nil {
		return err
	}
	defer m.log.Close()
	listener, err := net.Listen("tcp", *listen)
	if err != nil {
		return err
	}
	server := grpc.NewServer(grpc.ForceServerCodecV2(bareCodec{}), grpc.StaticStreamWindowSize(bareWindow),
		grpc.StaticConnWindowSize(bareWindow), grpc.UnknownServiceHandler(m.serve))
	context.AfterFunc(ctx, server.Stop)
	if *followers == "" {
		return server.Serve(listener)
	}
	for address := range strings.SplitSeq(*followers, ",") {
		var follower grpc.ClientStream
		err := retry(ctx, "a follower", func(context.Context) (err error) {
			follower, err = openBare(ctx, address, bareFollow)
			return err
		})
		if err != nil {
			return err
		}
		m.followers = append(m.followers, follower)
		go m.awaitAcks(follower)
	}
	go server.Serve(listener)
	return m.lead(ctx)
}

// bareLogSize is the fixed size of the log. The log wraps around, because a growing file
// is more expensive to sync.
const bareLogSize = 64 << 20

func (m *bareMember) openLog(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	var err error
	m.log, err = os.Create(filepath.Join(dir, "log"))
	if err != nil {
		return err
	}
	if _, err := m.log.WriteAt(make([]byte, bareLogSize), 0); err != nil {
		return err
	}
	return m.log.Sync()
}

// store makes a record durable.
func (m *bareMember) store(record []byte) error {
	if len(record) == 0 {
		return nil
	}
	if m.logOffset+int64(len(record)) > bareLogSize {
		m.logOffset = 0
	}
	if _, err := m.log.WriteAt(record, m.logOffset); err != nil {
		return err
	}
	m.logOffset += int64(len(record))
	return syscall.Fdatasync(int(m.log.Fd()))
}

// apply executes the commands of a message, and returns the encoded responses.
func (m *bareMember) apply(commands []byte) (answers []byte) {
	for len(commands) > 0 {
		_, key, value, rest := cutCommand(commands)
		commands = rest
		var answer []byte
		if len(value) == 0 {
			answer = m.values[string(key)]
		} else {
			m.values[string(key)] = value
		}
		answers = append(binary.LittleEndian.AppendUint32(answers, uint32(len(answer))), answer...)
	}
	return answers
}

// serve handles an incoming stream.
func (m *bareMember) serve(_ any, stream grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(stream)
	for {
		var commands []byte
		if err := stream.RecvMsg(&commands); err != nil {
			return err
		}
		if method == bareClient {
			m.requests <- bareRequest{stream, commands}
			continue
		}
		if err := m.store(commands); err != nil {
			return err
		}
		m.apply(commands)
		if err := stream.SendMsg(new([]byte)); err != nil {
			return err
		}
	}
}

func (m *bareMember) awaitAcks(follower grpc.ClientStream) {
	for round := 1; follower.RecvMsg(new([]byte)) == nil; round++ {
		m.acks <- round
	}
}

// lead replicates all waiting requests in one round, and repeats. Even a round without
// writes waits for a majority, so that reads are linearizable.
func (m *bareMember) lead(ctx context.Context) error {
	var batch []bareRequest
	for round, ackedRound := 1, 0; ; round++ {
		batch = batch[:0]
		select {
		case first := <-m.requests:
			batch = append(batch, first)
		case <-ctx.Done():
			return nil
		}
		for n := len(m.requests); n > 0; n-- {
			batch = append(batch, <-m.requests)
		}
		var record []byte
		for _, r := range batch {
			for remaining := r.commands; len(remaining) > 0; {
				command, _, value, rest := cutCommand(remaining)
				remaining = rest
				if len(value) > 0 {
					record = append(record, command...)
				}
			}
		}
		for _, follower := range m.followers {
			if err := follower.SendMsg(&record); err != nil {
				return err
			}
		}
		if err := m.store(record); err != nil {
			return err
		}
		for ackedRound < round {
			ackedRound = max(ackedRound, <-m.acks)
		}
		for _, r := range batch {
			answers := m.apply(r.commands)
			// An error only means that the client is gone.
			_ = r.stream.SendMsg(&answers)
		}
	}
}

// startBare starts three members and a client of the leader.
func startBare(ctx context.Context, _ options, dir string, s *system) error {
	s.version = ownVersion("google.golang.org/grpc")
	addrs := s.addresses(3)
	for i, address := range addrs {
		args := []string{"bare-member", "-dir", filepath.Join(dir, address), "-listen", address}
		if i == 0 {
			args = append(args, "-followers", strings.Join(addrs[1:], ","))
		}
		if err := s.startSelf(args...); err != nil {
			return err
		}
	}
	clientCtx, stop := context.WithCancel(context.Background())
	s.close = stop
	return retry(ctx, "the leader", func(context.Context) error {
		stream, err := openBare(clientCtx, addrs[0], bareClient)
		if err != nil {
			return err
		}
		c := &bareConn{stream: stream, wakeSender: make(chan struct{}, 1)}
		go c.send()
		go c.receive()
		s.put = c.do
		s.get = func(ctx context.Context, key string) error { return c.do(ctx, key, nil) }
		return s.put(ctx, "warm-up", []byte("x"))
	})
}

// bareConn is a client's stream. Commands that arrive while one message is being sent are
// batched into the next.
type bareConn struct {
	stream grpc.ClientStream
	// wakeSender signals that there are commands to send.
	wakeSender chan struct{}

	// mu guards the fields below.
	mu       sync.Mutex
	commands []byte
	// waiting has one channel for each pending command, in order.
	waiting   []chan error
	streamErr error
}

func (c *bareConn) do(ctx context.Context, key string, value []byte) error {
	answer := make(chan error, 1)
	c.mu.Lock()
	c.commands = appendCommand(c.commands, key, value)
	c.waiting = append(c.waiting, answer)
	streamErr := c.streamErr
	c.mu.Unlock()
	if streamErr != nil {
		return streamErr
	}
	select {
	case c.wakeSender <- struct{}{}:
	default:
		// A signal is already pending.
	}
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *bareConn) send() {
	for range c.wakeSender {
		c.mu.Lock()
		commands := c.commands
		c.commands = nil
		c.mu.Unlock()
		if len(commands) > 0 && c.stream.SendMsg(&commands) != nil {
			// receive reports the failure to the callers.
			return
		}
	}
}

var errBareEnded = errors.New("the stream has ended")

func (c *bareConn) receive() {
	for {
		var answers []byte
		err := c.stream.RecvMsg(&answers)
		c.mu.Lock()
		n := 0
		for ; len(answers) > 0; n++ {
			answers = answers[answerHeaderBytes+binary.LittleEndian.Uint32(answers):]
		}
		answered := c.waiting[:n]
		c.waiting = c.waiting[n:]
		if err != nil {
			c.streamErr = errors.Join(errBareEnded, err)
			for _, answer := range c.waiting {
				answer <- c.streamErr
			}
		}
		c.mu.Unlock()
		for _, answer := range answered {
			answer <- nil
		}
		if err != nil {
			return
		}
	}
}
