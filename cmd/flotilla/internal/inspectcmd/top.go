package inspectcmd

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/ops/top"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
)

const (
	// topResponseTimeout is how long a node may take to respond after the interval.
	topResponseTimeout = 5 * time.Second
	clearScreen        = "\x1b[H\x1b[2J"
)

// topOptions holds the flags of flotilla top.
type topOptions struct {
	sortOrder top.Order
	interval  time.Duration
	limit     int
	node      string
}

func NewTopCommand(g *cli.Globals) *cobra.Command {
	var o topOptions
	command := &cobra.Command{
		Use:   "top",
		Short: "List the users and clients that load the cluster most",
		Long: `Observe all nodes briefly, and list their memory, and the users and clients
with the most CPU time, bytes, requests or waiting. A client stands for all
connections with the same user, port, host and name. Redis clients can set their
name with CLIENT SETNAME. At the etcd port, USER is the virtual etcd, and the list
of clients adds the user that has logged in.

CPU is the cost of the requests on all nodes, in percent of one core. Scripts,
scans and large commands are timed, and small requests have a fixed cost. The
row of a node sums up the clients that are connected to it.

WAITING is the number of requests that wait for memory, a processor or their
user's --max-rate now, and WAITED the sum of the waits that ended in the interval.
REFUSED includes what a user's limits have refused. HELD is the memory for
connections, watches, large requests and unread replies.

On a terminal the lists are refreshed until Ctrl-C. Otherwise, and with -o json,
they are printed once.`,
		Example: `  flotilla top
  flotilla top --node n2 --sort memory`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			switch {
			case !slices.Contains(top.Orders(), o.sortOrder):
				return cli.Usagef("--sort %q: want cpu, bytes, requests, waiting or memory", o.sortOrder)
			case o.interval < top.IntervalMin || o.interval > top.IntervalMax:
				return cli.Usagef("--interval %v: want %v to %v", o.interval, top.IntervalMin, top.IntervalMax)
			case o.limit < 1 || o.limit > top.RowsMax:
				return cli.Usagef("--limit %d: want 1 to %d", o.limit, top.RowsMax)
			}
			if !c.Flags().Changed("sort") && g.Output != "json" {
				o.sortOrder = top.ByCPU // Scripts may rely on the order of the JSON.
			}
			return o.run(c.Context(), g, c.OutOrStdout())
		},
	}
	flags := command.Flags()
	flags.StringVar((*string)(&o.sortOrder), "sort", string(top.ByBytes), "sort by this `FIGURE`: cpu, bytes, requests, waiting or memory; without this flag, tables use cpu, and only JSON uses the default")
	flags.DurationVar(&o.interval, "interval", 2*time.Second, "observe the clients for this long")
	flags.IntVar(&o.limit, "limit", 10, "show up to `N` rows in each list")
	flags.StringVar(&o.node, "node", "", "observe only this `NODE`")
	g.AddOutputFlag(command)
	return command
}

func (o topOptions) run(ctx context.Context, g *cli.Globals, out io.Writer) error {
	clusterID, nodes, err := o.nodes(ctx, g)
	if err != nil {
		return err
	}
	conns, err := g.Cluster.ConnectNodes()
	if err != nil {
		return err
	}
	defer conns.Close()
	conns.AddMembers(clusterID, nodes...)
	for {
		result, err := o.sample(ctx, conns, nodes)
		switch {
		case ctx.Err() != nil && cli.IsTerminal(out):
			return nil
		case err != nil:
			return err
		case g.Output == "json":
			return cli.WriteJSON(out, result)
		case !cli.IsTerminal(out):
			return printTop(out, result, o.limit)
		}
		var screen bytes.Buffer
		if err := printTop(&screen, result, o.limit); err != nil {
			return err
		}
		if _, err := fmt.Fprint(out, clearScreen, cli.DisableWrap, &screen, cli.EnableWrap); err != nil {
			return err
		}
	}
}

// nodes returns the nodes to observe. Listing all of them needs no quorum.
func (o topOptions) nodes(ctx context.Context, g *cli.Globals) (clusterID string, nodes []*flotillav1.Node, err error) {
	m, err := admin.Call(ctx, &g.Cluster, flotillav1.ClusterClient.GetMap, &flotillav1.GetMapRequest{AnyHash: true})
	if err != nil || o.node == "" {
		return m.GetClusterId(), m.GetNodes(), err
	}
	n, err := g.Cluster.Node(ctx, o.node)
	return m.ClusterId, []*flotillav1.Node{n}, err
}

// sample observes the nodes concurrently. It fails only if none of them responds.
func (o topOptions) sample(ctx context.Context, conns *admin.Nodes, nodes []*flotillav1.Node) (TopJSON, error) {
	samples, errs := make([]*flotillav1.ClientSample, len(nodes)), make([]error, len(nodes))
	var calls sync.WaitGroup
	for i, n := range nodes {
		calls.Go(func() { samples[i], errs[i] = o.sampleNode(ctx, conns, n) })
	}
	calls.Wait()
	if len(errs) > 0 && !slices.Contains(errs, nil) {
		return TopJSON{}, errs[0]
	}
	result := TopJSON{IntervalMs: o.interval.Milliseconds(), Errors: []string{}}
	var users, clients []*flotillav1.ClientUsage
	for i, s := range samples {
		if errs[i] != nil {
			result.Errors = append(result.Errors, errs[i].Error())
			continue
		}
		users = append(users, s.Users...)
		clients = append(clients, s.Clients...)
		result.Nodes = append(result.Nodes, topNodeJSON{nodes[i].Name, s.MemoryLimitBytes, s.MemoryUsedBytes, s.MemoryFreeBytes, o.figures(s.Total)})
	}
	slices.SortStableFunc(result.Nodes, func(a, b topNodeJSON) int { return cmp.Compare(a.MemoryFreeBytes, b.MemoryFreeBytes) })
	result.Users = report.ConvertAll(o.sortOrder.Top(top.Sum(users), o.limit), func(u *flotillav1.ClientUsage) topUserJSON {
		return topUserJSON{u.User, o.figures(u)}
	})
	result.Clients = report.ConvertAll(o.sortOrder.Top(top.Sum(clients), o.limit), func(u *flotillav1.ClientUsage) topClientJSON {
		return topClientJSON{u.Host, u.Port, u.User, u.Name, u.Login, o.figures(u)}
	})
	return result, nil
}

func (o topOptions) sampleNode(ctx context.Context, conns *admin.Nodes, n *flotillav1.Node) (*flotillav1.ClientSample, error) {
	ctx, cancel := context.WithTimeout(ctx, o.interval+topResponseTimeout)
	defer cancel()
	conn, err := conns.Conn(n.Addr)
	if err != nil {
		return nil, err
	}
	sample, err := flotillav1.NewClientsClient(conn).SampleClients(ctx, &flotillav1.SampleClientsRequest{IntervalMs: uint32(o.interval.Milliseconds())})
	switch status.Code(err) {
	case codes.OK:
		return sample, nil
	case codes.Unavailable: // The node may be down, or may have refused a connection beyond the user's limit.
		return nil, fmt.Errorf("%s does not answer at %s: %w", n.Name, n.Addr, refusals.Plain(err))
	case codes.DeadlineExceeded:
		return nil, fmt.Errorf("%s does not answer at %s", n.Name, n.Addr)
	}
	return nil, fmt.Errorf("%s: %w", n.Name, refusals.Plain(err))
}

func (o topOptions) figures(u *flotillav1.ClientUsage) topFigures {
	seconds := o.interval.Seconds()
	return topFigures{
		Connections:       u.GetConnections(),
		RequestsPerS:      float64(u.GetRequests()) / seconds,
		ReceivedBytesPerS: uint64(float64(u.GetReceivedBytes()) / seconds),
		SentBytesPerS:     uint64(float64(u.GetSentBytes()) / seconds),
		HeldBytes:         uint64(max(u.GetHeldBytes(), 0)),
		Waiting:           u.GetWaiting(),
		WaitedMs:          u.GetWaitedUs() / 1000,
		Refused:           u.GetRefusals(),
		CostUsPerS:        uint64(float64(top.Cost(u)) / seconds),
	}
}
