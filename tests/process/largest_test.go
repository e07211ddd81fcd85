//go:build process && long

package process

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"hash/crc64"
	"io"
	"math"
	"net"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var (
	largestNodes    = flag.Int("largest-nodes", 3, "nodes in TestLargestNumbers")
	largestClients  = flag.Int("largest-clients", 8, "clients in TestLargestNumbers")
	largestElements = flag.Int("largest-elements", 200_000, "elements of each collection in TestLargestNumbers")
)

const memoryCap = 2 << 30

// largestCalls lists commands that ask for all the data there is, or more. It uses this notation:
//
//	{t}NAME  is a key that fillLargest has created, and {t}own# is a key that only this client uses
//	MAX      is the largest int64
//	PAYLOAD  is the result of largestPayload
//	WORD*N   is N arguments; a # at the end of WORD is replaced by 0, 1, 2 and so on
//	WORD^N   is one argument that repeats WORD N times
//	undo     runs the command in a transaction that is then refused, so that the value stays intact for other clients
//	~        is a space
//	;        separates the commands of a pipeline
var largestCalls = strings.Split(strings.ReplaceAll(`hrandfield {t}small -100000000 withvalues
hrandfield {t}small -900000 withvalues
hrandfield {t}fat -MAX
hrandfield {t}fat -1000 withvalues
hrandfield {t}hash MAX
hgetall {t}hash
hkeys {t}hash
hvals {t}hash
hscan {t}hash 0 count MAX
hmget {t}fat f*500000
hgetex {t}fat fields 500000 f*500000
httl {t}hash fields 1000000 #*1000000
srandmember {t}set -MAX
srandmember {t}set -900000
srandmember {t}set MAX
smembers {t}set
sscan {t}set 0 count MAX
smismember {t}set #*1000000
sunion {t}set*1000
sinter {t}set {t}set
sdiff {t}set {t}none
sintercard 2 {t}set {t}set limit MAX
sunionstore {t}own# {t}set
undo spop {t}set MAX
undo spop {t}set 150000
zmscore {t}zset #*1000000
geopos {t}zset 1*1000000
zrandmember {t}zset -MAX
zrandmember {t}zset -900000 withscores
zrange {t}zset 0 MAX withscores
zrangebyscore {t}zset -inf +inf withscores limit 0 MAX
zscan {t}zset 0 count MAX
zunion 2 {t}zset {t}set withscores
zinter 2 {t}zset {t}zset withscores
zdiff 2 {t}zset {t}none withscores
zunionstore {t}own# 2 {t}zset {t}set
zunionstore other# 2 {t}zset {t}set
zrangestore {t}own# {t}zset 0 MAX
undo zpopmin {t}zset MAX
undo zmpop 1 {t}zset max count MAX
undo zremrangebyrank {t}zset 1 MAX
geosearch {t}zset fromlonlat 0 0 byradius 1e9 km count MAX withcoord withdist withhash
geosearchstore {t}own# {t}zset fromlonlat 0 0 bybox 1e9 1e9 km
lrange {t}list 0 MAX
lpos {t}list x count MAX
sort {t}list alpha limit 0 MAX
sort {t}list by nosort get {t}sparse0* get #
sort {t}list alpha store {t}own#
copy {t}list {t}own# replace
dump {t}list
dump {t}stream
undo lpop {t}list MAX
undo lmpop 1 {t}list right count MAX
undo lrem {t}list -MAX x
undo ltrim {t}list -1 -1
xrange {t}stream - + count MAX
xread count MAX streams {t}stream*100 0*100
xinfo stream {t}stream full count MAX
xpending {t}stream g - + MAX
undo xreadgroup group fresh c count MAX streams {t}stream >
undo xreadgroup group g c count MAX streams {t}stream 0
undo xautoclaim {t}stream g d 0 0 count 500000000000000000
undo xtrim {t}stream maxlen 0 delref
get {t}sparse0
getrange {t}sparse0 0 MAX
dump {t}sparse0
mget {t}sparse#*64
multi;strlen {t}sparse0;mget {t}sparse#*64;exec
get {t}sparse0;get {t}sparse1;get {t}sparse2;get {t}sparse3;get {t}sparse4;get {t}sparse5;get {t}sparse6
bitop or {t}own# {t}sparse#*64
bitop not {t}own# {t}sparse0
pfcount {t}sparse#*64
lcs {t}none {t}sparse0 idx
setrange {t}own# 67108863 x
restore {t}own# 0 PAYLOAD replace
eval return(redis.call('hrandfield',KEYS[1],-1e8,'withvalues')) 1 {t}small
eval local~t={}for~i=1,1e9~do~t[i]={i}end 1 {t}own#
eval local~t={}for~i=1,1e9~do~t[i]=('x'):rep(1e7)end 1 {t}own#
eval local~s,t={ok=('x'):rep(1e7)},{}for~i=1,1e5~do~t[i]=s~end~return~t 1 {t}own#
eval for~i=1,1e9~do~redis.call('exists',KEYS[1]..i)end 1 {t}own#
script load x=#~^200000
command docs set*1000000
command info set*1000000
command docs client*1024
pubsub numsub #*1000000
exists {t}#*500000
mget {t}#*500000
mset #*1000000
del #*500000
set {t}own# v^67108864
rpush {t}list# v^67108864
lpop {t}list#
rpush {t}list# x*1000000`, "MAX", strconv.Itoa(math.MaxInt64)), "\n")

// TestLargestNumbers sends every command with the largest possible numbers, from several clients at once. A command may
// be refused, but no node may ever use more than its --memory of 2 GiB.
func TestLargestNumbers(t *testing.T) {
	t.Setenv("GOGC", "") // run the nodes with their default GC settings
	t.Setenv("GOMEMLIMIT", "")
	c := processes.New(t, *largestNodes)
	c.Adjust = func(_ int, line []string) []string { return append(line, fmt.Sprintf("--memory=%dMiB", memoryCap>>20)) }
	c.Bootstrap(*largestNodes, cluster.Shape{Replicas: min(3, *largestNodes|1)})
	monitor := watchMemory(t, c)
	runCase := func(name string, call func(t *testing.T, client int) string) {
		t.Run(name[:min(len(name), 60)], func(t *testing.T) {
			began, outcomes := time.Now(), make([]string, *largestClients)
			var clients sync.WaitGroup
			for i := range outcomes {
				clients.Go(func() { outcomes[i] = call(t, i) })
			}
			clients.Wait()
			slices.Sort(outcomes)
			peak := monitor.peak()
			t.Logf("%d MiB, %v: %.70q", peak>>20, time.Since(began).Round(time.Second), slices.Compact(outcomes))
			if peak > memoryCap {
				t.Error("a node used more than the memory cap of 2 GiB")
			}
		})
		if len(c.RunningNodes()) < *largestNodes {
			t.Fatalf("a node died during the case %.100s", name)
		}
	}
	runCase("all commands", func(t *testing.T, _ int) string {
		callAllCommands(t, c.RESP(0))
		return ""
	})
	fillLargest(t, c)
	for _, line := range largestCalls {
		runCase(line, func(t *testing.T, client int) string { return callLargest(t, c.RESP(0), expandCall(line, client)) })
	}
	for name, q := range largestRequests() {
		runCase(name, func(t *testing.T, _ int) string {
			r, err := flotillav1.NewKVClient(c.Conn(0)).Do(t.Context(), q)
			return fmt.Sprint(r.GetCode(), r.GetMessage(), err)
		})
	}
	runCase("largest values of Go clients", func(t *testing.T, client int) string {
		key, ctx := fmt.Sprint("go", client), t.Context()
		_, err := c.Client().Put(ctx, key, make([]byte, limits.StringBytesMax))
		if err == nil {
			_, err = c.Client().Get(ctx, key)
		}
		return fmt.Sprint(err)
	})
	wait.NoError(t, func() error { return c.Redis(0).Set(t.Context(), "{t}after", "all", 0).Err() })
	runCase("all calls", func(t *testing.T, _ int) string { return callAllMethods(t, c) })
	for i := range c.Nodes {
		if peakBytes := statusBytes(c.Process(i), "VmHWM"); peakBytes > memoryCap {
			t.Errorf("node %d used up to %d MiB, want at most 2 GiB", i, peakBytes>>20)
		}
	}
}

// callAllCommands calls each command of the catalog with the largest numbers, both with a small key of the right type
// and without a key.
func callAllCommands(t *testing.T, addr string) {
	createCommands := map[string]string{
		"hash": "hset K a 1", "list": "rpush K a", "set": "sadd K a", "sorted-set": "zadd K 1 a", "geo": "zadd K 1 a",
		"stream": "xadd K * a b",
	}
	largest := []int64{math.MaxInt64, -math.MaxInt64, math.MinInt64, math.MaxUint32, 8*limits.StringBytesMax - 1}
	for _, e := range catalog.All() {
		if e.Has("blocking") || slices.Contains([]string{"wait", "client|pause"}, e.Name) {
			continue // their numbers are timeouts, so they would block
		}
		var calls []string
		if createCommand := createCommands[e.Group]; createCommand != "" {
			calls = append(calls, strings.ReplaceAll(createCommand, "K", e.Name))
		}
		name := strings.Split(e.Name, "|")
		for _, number := range largest {
			argsMin, argsMax := max(e.Arity, -e.Arity)-len(name), max(e.Arity, 2-e.Arity)
			for n := argsMin; n >= 1 && e.Takes(len(name)+n) && n <= argsMax; n++ {
				numbers := strings.Repeat(fmt.Sprint(" ", number), n-1)
				calls = append(calls, fmt.Sprint(strings.Join(name, " "), " ", e.Name, numbers))
				calls = append(calls, fmt.Sprint(strings.Join(name, " "), " ", number, numbers))
			}
		}
		if len(calls) > 0 {
			callLargest(t, addr, expandCall(strings.Join(calls, ";"), 0))
		}
	}
}

// callAllMethods calls each unary method of the gRPC port. It makes one call per request field, with the largest
// numbers in that field.
func callAllMethods(t *testing.T, c *processes.Cluster) string {
	calls, id := 0, c.Map().GetClusterId()
	protoregistry.GlobalFiles.RangeFilesByPackage("flotilla.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for j := range service.Methods().Len() {
				m := service.Methods().Get(j)
				for k := 0; k < m.Input().Fields().Len() && !m.IsStreamingClient() && !m.IsStreamingServer(); k++ {
					q := dynamicpb.NewMessage(m.Input())
					if f := m.Input().Fields().ByName("cluster_id"); f != nil {
						q.Set(f, protoreflect.ValueOf(id))
					}
					setLargest(q, m.Input().Fields().Get(k), 3 /* levels */)
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					name := fmt.Sprintf("/%s/%s", service.FullName(), m.Name())
					c.Conn(0).Invoke(ctx, name, q, dynamicpb.NewMessage(m.Output()))
					cancel()
					calls++
				}
			}
		}
		return true
	})
	return fmt.Sprint(calls, " calls")
}

// setLargest sets an integer field to its largest value. If the field is a message, it sets the message's fields
// recursively, at most levels deep.
func setLargest(m protoreflect.Message, f protoreflect.FieldDescriptor, levels int) {
	largest := map[protoreflect.Kind]any{
		protoreflect.Uint32Kind: uint32(math.MaxUint32), protoreflect.Uint64Kind: uint64(math.MaxUint64),
		protoreflect.Int32Kind: int32(math.MaxInt32), protoreflect.Int64Kind: int64(math.MaxInt64),
	}[f.Kind()]
	switch {
	case f.IsList() || f.IsMap():
	case largest != nil:
		m.Set(f, protoreflect.ValueOf(largest))
	case f.Message() != nil && levels > 0:
		for i := range f.Message().Fields().Len() {
			setLargest(m.Mutable(f).Message(), f.Message().Fields().Get(i), levels-1)
		}
	}
}

// fillLargest creates the keys that largestCalls uses.
func fillLargest(t *testing.T, c *processes.Cluster) {
	mustCall := func(line string) {
		if outcome := callLargest(t, c.RESP(0), expandCall(line, 0)); outcome[0] == '-' {
			t.Fatalf("%.100s: %s", line, outcome)
		}
	}
	mustCall("hset {t}small a 1 b 2;hset {t}fat f v^1000000")
	for i := range 64 {
		mustCall(fmt.Sprintf("setbit {t}sparse%d %d 1", i, 8*limits.StringBytesMax-1))
	}
	for _, call := range []string{
		"'hset','{t}hash',i,i", "'rpush','{t}list','x'", "'sadd','{t}set',i", "'zadd','{t}zset',i*1e9,i",
		"'xadd','{t}stream','*','f',i",
	} {
		for from := 0; from < *largestElements; from += 100_000 {
			last := min(from+100_000, *largestElements) - 1
			mustCall(fmt.Sprintf("eval for~i=%d,%d~do~redis.call(%s)end 1 {t}", from, last, call))
		}
	}
	mustCall("xgroup create {t}stream g 0;xgroup create {t}stream fresh 0")
	for from := 0; from < *largestElements; from += 100_000 {
		mustCall("xreadgroup group g c count 100000 streams {t}stream >")
	}
}

// largestRequests returns KV requests with millions of operations or comparisons.
func largestRequests() map[string]*flotillav1.Request {
	get := &flotillav1.Op{Op: &flotillav1.Op_Get{Get: new(flotillav1.Get)}}
	return map[string]*flotillav1.Request{
		"empty operations": {Ops: slices.Repeat([]*flotillav1.Op{{}}, 10_000_000)},
		"many operations":  {Ops: slices.Repeat([]*flotillav1.Op{get}, 2_000_000)},
		"empty compares":   {Compares: slices.Repeat([]*flotillav1.Compare{{}}, 4_000_000)},
	}
}

// largestPayload returns a RESTORE payload of 800 kB that expands to a list of 30 million elements.
var largestPayload = sync.OnceValue(func() string {
	const repeats = 230_000 // each repeat is 264 bytes, or 132 elements
	size := uint32(6 + 2 + 264*repeats + 1)
	packed := slices.Concat([]byte{7}, binary.LittleEndian.AppendUint32(nil, size), []byte{255, 255, 1, 1},
		bytes.Repeat([]byte{0xe0, 0xff, 1}, repeats), []byte{0, 255})
	b := binary.BigEndian.AppendUint32([]byte{18, 1, 2, 0xc3, 0x80}, uint32(len(packed)))
	b = append(append(binary.BigEndian.AppendUint32(append(b, 0x80), size), packed...), 10, 0)
	sum := ^crc64.Update(math.MaxUint64, crc64.MakeTable(0x95ac9329ac4bc9b5), b)
	return string(binary.LittleEndian.AppendUint64(b, sum))
})

var repeatedWord = regexp.MustCompile(`^(.+)([*^])(\d+)$`)

// expandCall encodes the commands in a line of largestCalls as RESP.
func expandCall(line string, client int) (commands [][]byte) {
	if rest, isUndone := strings.CutPrefix(line, "undo "); isUndone {
		line = "multi;" + rest + ";hrandfield {t}small -100000000;exec"
	}
	placeholders := strings.NewReplacer("#", strconv.Itoa(client), "~", " ")
	for call := range strings.SplitSeq(line, ";") {
		var args []byte
		count := 0
		add := func(arg string) {
			args = strconv.AppendInt(append(args, '$'), int64(len(arg)), 10)
			args = append(append(append(args, "\r\n"...), arg...), "\r\n"...)
			count++
		}
		for _, word := range strings.Fields(call) {
			m := repeatedWord.FindStringSubmatch(word)
			switch n := 0; {
			case word == "PAYLOAD":
				add(largestPayload())
			case word == "#":
				add(word)
			case m == nil:
				add(placeholders.Replace(word))
			case m[2] == "^":
				n, _ = strconv.Atoi(m[3])
				add(strings.Repeat(placeholders.Replace(m[1]), n))
			default:
				n, _ = strconv.Atoi(m[3])
				name, isNumbered := strings.CutSuffix(m[1], "#")
				for i := range n {
					if isNumbered {
						add(name + strconv.Itoa(i))
					} else {
						add(name)
					}
				}
			}
		}
		commands = append(commands, append(fmt.Appendf(nil, "*%d\r\n", count), args...))
	}
	return commands
}

// callLargest sends commands on a new connection, and returns the first line of the last reply.
func callLargest(t *testing.T, addr string, commands [][]byte) (line string) {
	conn, err := net.Dial("tcp", addr)
	if err == nil {
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(5 * wait.Deadline))
		_, err = conn.Write(bytes.Join(commands, nil))
	}
	in := bufio.NewReaderSize(conn, 1<<16)
	for i := 0; i < len(commands) && err == nil; i++ {
		line, err = skipReply(in)
	}
	if err != nil {
		t.Errorf("%.100q: %v", commands[0], err)
		return "-" + err.Error()
	}
	return line
}

// skipReply reads a reply, and returns its first line.
func skipReply(in *bufio.Reader) (line string, err error) {
	if line, err = in.ReadString('\n'); err != nil {
		return "", err
	}
	line = strings.TrimSpace(line)
	n, _ := strconv.Atoi(line[1:])
	if line[0] == '$' && n >= 0 {
		_, err = io.CopyN(io.Discard, in, int64(n)+2)
	}
	for i := 0; line[0] == '*' && i < n && err == nil; i++ {
		_, err = skipReply(in)
	}
	return line, err
}

// memoryWatch tracks the peak memory of the nodes. To protect the machine, it kills a node that is far above the cap.
type memoryWatch struct {
	mu        sync.Mutex
	peakBytes int
}

func watchMemory(t *testing.T, c *processes.Cluster) *memoryWatch {
	w := new(memoryWatch)
	var watching sync.WaitGroup
	t.Cleanup(watching.Wait)
	for i := range c.Nodes {
		p := c.Process(i)
		watching.Go(func() {
			for ; t.Context().Err() == nil; time.Sleep(20 * time.Millisecond) {
				rssBytes := statusBytes(p, "VmRSS")
				w.mu.Lock()
				w.peakBytes = max(w.peakBytes, rssBytes)
				w.mu.Unlock()
				if rssBytes > 3*memoryCap {
					p.Kill()
				}
			}
		})
	}
	return w
}

// peak returns the highest memory usage of any node since the last call.
func (w *memoryWatch) peak() (bytes int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	bytes, w.peakBytes = w.peakBytes, 0
	return bytes
}

// statusBytes returns a size from /proc/PID/status in bytes, or 0 if the process has exited.
func statusBytes(p *processes.Process, name string) int {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Cmd.Process.Pid))
	_, rest, _ := strings.Cut(string(status), name+":")
	kb := 0
	fmt.Sscan(rest, &kb)
	return kb << 10
}
