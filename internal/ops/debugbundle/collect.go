package debugbundle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
)

const (
	// nodesAtOnce limits how many nodes are asked at the same time. That also limits how many files are in memory.
	nodesAtOnce = 32
	// responseTimeout is how long a node may take for a file. After that, the file is left out of the bundle.
	responseTimeout = 10 * time.Second
	// attemptsMax is how many nodes are tried, one after another, for a file that describes the whole cluster.
	attemptsMax = 3
)

// Options say what goes into a bundle.
type Options struct {
	// Map lists the nodes. It may be nil if there are UnjoinedNodes.
	Map *flotillav1.ShardMap
	// UnjoinedNodes has the addresses of nodes that have not joined a cluster.
	UnjoinedNodes []string
	// Conn returns the connection to the node at an address.
	Conn func(addr string) (grpc.ClientConnInterface, error)
	// CPU is how long the CPU profiles sample. If it is zero, the bundle has no CPU profiles.
	CPU time.Duration
	// Version is the version of the program that makes the bundle.
	Version string
}

// Result says how complete a bundle is.
type Result struct {
	// Nodes is the number of nodes that have given at least one file.
	Nodes int
	// Missing has a line for each node or file that is missing, with the reason.
	Missing []string
}

// collector holds a bundle while it is made.
type collector struct {
	Options
	archive  *archive
	redactor redactor

	mu      sync.Mutex // mu guards the fields below.
	missing []string
	// answerCount counts the nodes that have given a file.
	answerCount int
	// respondingNodes has the cluster's nodes that have given a file, the quickest first.
	respondingNodes []grpc.ClientConnInterface
	// configFiles has the most recent events and settings, by the name of their file.
	configFiles map[string]*flotillav1.Diagnostic
}

// Write writes the bundle of a cluster. It fails if no node gives a file, for example because the caller lacks rights.
func Write(ctx context.Context, w io.Writer, o Options) (Result, error) {
	c := &collector{Options: o, archive: newArchive(w), redactor: newRedactor(o.Map), configFiles: make(map[string]*flotillav1.Diagnostic)}
	all := slices.Clone(o.Map.GetNodes())
	for _, addr := range o.UnjoinedNodes {
		all = append(all, &flotillav1.Node{Name: addr, Addr: addr})
	}
	errs := make([]error, len(all))
	var nodes errgroup.Group
	nodes.SetLimit(nodesAtOnce)
	for i, n := range all {
		nodes.Go(func() error {
			if errs[i] = c.addNode(ctx, n); errs[i] != nil {
				c.recordMissing("node "+n.Name, errs[i])
			}
			return ctx.Err()
		})
	}
	if err := nodes.Wait(); err != nil {
		return Result{}, err
	}
	if c.answerCount == 0 {
		if i := slices.IndexFunc(errs, func(err error) bool { return !isNoResponse(err) }); i >= 0 {
			return Result{}, refusals.Plain(errs[i])
		}
		return Result{}, errors.New("no node answers at its advertised address")
	}
	if len(c.respondingNodes) > 0 {
		c.addCluster(ctx)
	} else {
		c.missing = append(c.missing, "the cluster's status, events and settings: no node that answers has joined a cluster")
	}
	slices.Sort(c.missing)
	c.archive.add("summary.txt", fmt.Appendf(nil, "Made at %s by %s.\n%d of %d nodes have answered.\n\nMissing:\n%s\n",
		time.Now().UTC().Format(time.RFC3339), o.Version, c.answerCount, len(errs), cmp.Or(strings.Join(c.missing, "\n"), "nothing")))
	return Result{Nodes: c.answerCount, Missing: c.missing}, cmp.Or(ctx.Err(), c.archive.close())
}

func isNoResponse(err error) bool {
	return status.Code(err) == codes.Unavailable || status.Code(err) == codes.DeadlineExceeded
}

func (c *collector) recordMissing(subject string, err error) {
	reason := c.redactor.text(status.Convert(err).Message())
	if isNoResponse(err) {
		reason = "no answer"
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.missing = append(c.missing, subject+": "+reason)
}

// addNode adds the files of a node. It returns an error if the node gives none.
func (c *collector) addNode(ctx context.Context, n *flotillav1.Node) error {
	conn, err := c.Conn(n.Addr)
	if err != nil {
		return err
	}
	dir := fmt.Sprintf("nodes/%d-%s/", n.Id, url.QueryEscape(n.Name))
	isUnjoined := n.Id == 0
	if isUnjoined {
		dir = "nodes/unjoined-" + strings.ReplaceAll(url.QueryEscape(n.Addr), "%3A", "-") + "/"
	}
	if err := c.addFile(ctx, conn, dir, fileNames[0]); err != nil {
		return err
	}
	for _, name := range fileNames[1:] {
		if err := c.addFile(ctx, conn, dir, name); err != nil && status.Code(err) != codes.NotFound {
			c.recordMissing(dir+name, err)
		}
	}
	if isUnjoined {
		err = c.addJoinProblem(ctx, conn, dir)
	} else {
		err = c.addResponse(ctx, dir+"report.json", conn, func(ctx context.Context, conn grpc.ClientConnInterface) (proto.Message, error) {
			return flotillav1.NewClusterClient(conn).GetNodeReport(ctx, new(flotillav1.GetNodeReportRequest))
		})
	}
	if err != nil {
		c.recordMissing(dir+"report.json", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.answerCount++
	if !isUnjoined {
		c.respondingNodes = append(c.respondingNodes, conn)
	}
	return nil
}

// addJoinProblem adds what a node says about why it has no cluster.
func (c *collector) addJoinProblem(ctx context.Context, conn grpc.ClientConnInterface, dir string) error {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	if _, err := flotillav1.NewClusterClient(conn).GetMap(ctx, &flotillav1.GetMapRequest{AnyHash: true}); err != nil {
		c.archive.add(dir+"join.txt", []byte(c.redactor.text(status.Convert(err).Message())+"\n"))
	}
	return ctx.Err()
}

func (c *collector) addFile(ctx context.Context, conn grpc.ClientConnInterface, dir, name string) error {
	timeout := responseTimeout
	if name == fileCPU {
		if c.CPU == 0 {
			return nil
		}
		timeout += c.CPU
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	file, err := flotillav1.NewDiagnosticsClient(conn).GetDiagnostic(ctx, &flotillav1.GetDiagnosticRequest{Name: name, CpuMs: uint32(c.CPU.Milliseconds())})
	if err != nil {
		return err
	}
	if file.Applied == 0 {
		c.archive.add(dir+name, file.Content)
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if file.Applied > c.configFiles[name].GetApplied() {
		c.configFiles[name] = file
	}
	return nil
}

// query fetches a message from another service than Diagnostics.
type query func(context.Context, grpc.ClientConnInterface) (proto.Message, error)

func (c *collector) addResponse(ctx context.Context, name string, conn grpc.ClientConnInterface, ask query) error {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	answer, err := ask(ctx, conn)
	if err != nil {
		return err
	}
	content, err := c.redactor.json(answer)
	if err == nil {
		c.archive.add(name, content)
	}
	return err
}

// addCluster adds the files that describe the whole cluster. All calls of addNode must have returned.
func (c *collector) addCluster(ctx context.Context) {
	var calls sync.WaitGroup
	for name, ask := range map[string]query{
		"map.json": func(context.Context, grpc.ClientConnInterface) (proto.Message, error) { return c.Map, nil },
		"status.json": func(ctx context.Context, conn grpc.ClientConnInterface) (proto.Message, error) {
			return flotillav1.NewClusterClient(conn).GetStatus(ctx, &flotillav1.GetStatusRequest{Loads: true, Slow: true})
		},
		fileEvents: func(ctx context.Context, conn grpc.ClientConnInterface) (proto.Message, error) {
			return flotillav1.NewClusterClient(conn).ListEvents(ctx, new(flotillav1.ListEventsRequest))
		},
		fileSettings: func(ctx context.Context, conn grpc.ClientConnInterface) (proto.Message, error) {
			return flotillav1.NewSettingsClient(conn).GetSettings(ctx, new(flotillav1.GetSettingsRequest))
		},
	} {
		if file := c.configFiles[name]; file != nil {
			c.archive.add(name, file.Content)
		} else {
			calls.Go(func() { c.addFromAny(ctx, name, ask) })
		}
	}
	calls.Wait()
}

func (c *collector) addFromAny(ctx context.Context, name string, ask query) {
	var err error
	for _, conn := range c.respondingNodes[:min(len(c.respondingNodes), attemptsMax)] {
		if err = c.addResponse(ctx, name, conn, ask); err == nil {
			return
		}
	}
	c.recordMissing(name, err)
}
