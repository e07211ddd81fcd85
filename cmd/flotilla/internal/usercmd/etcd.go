package usercmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/ops/userfile"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
)

func NewEtcdCommand(g *cli.Globals) *cobra.Command {
	return cli.NewParentCommand("etcd", "Create, list, change, import and delete virtual etcds",
		`A virtual etcd behaves like an etcd cluster of its own, and lives in one shard.
Clients reach it at the nodes that have --etcd-listen. The first label of the host
name chooses it: team-a.etcd.example is the virtual etcd team-a. With an IP address or
localhost, a user who may use only one virtual etcd gets that one. Others get the
virtual etcd default, which is created on first use if there is no other.

These commands need a user without restrictions.`,
		newEtcdCreateCommand(g), newEtcdListCommand(g), newEtcdSetCommand(g), newEtcdImportCommand(g), newEtcdDeleteCommand(g))
}

// withEtcdClient calls the function run with a key-value client. If a right is missing, the error says which rights
// the etcd commands need.
func withEtcdClient(ctx context.Context, g *cli.Globals, run func(context.Context, *client.Client) error) error {
	c, err := g.Cluster.NewKV(client.Options{Timeout: cli.DataTimeoutDefault})
	if err != nil {
		return err
	}
	defer c.Close()
	err = g.Cluster.WhileReachable(ctx, c, false /* awaitClosedPorts */, func(ctx context.Context) error { return run(ctx, c) })
	if admin.IsDenied(err) {
		return fmt.Errorf("flotilla etcd needs a user without restrictions (~* &* +@all): %w", err)
	}
	return err
}

// withoutCode removes the gRPC code from the text of an error.
func withoutCode(err error) error {
	var s interface{ GRPCStatus() *status.Status }
	if !errors.As(err, &s) {
		return err
	}
	text := strings.Replace(err.Error(), s.GRPCStatus().Err().Error(), s.GRPCStatus().Message(), 1)
	if code := s.GRPCStatus().Code(); code == codes.Unavailable || code == codes.DeadlineExceeded {
		text += "; see flotilla status"
	}
	return refusals.WithText(err, text)
}

// etcdNames validates the names, and returns them sorted and without duplicates.
func etcdNames(args []string) ([]string, error) {
	for _, name := range args {
		if err := store.CheckName(name); err != nil {
			return nil, cli.NewUsageError(err)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(args))), nil
}

// ConcurrentEtcdsMax limits the number of virtual etcds that a command calls concurrently.
const ConcurrentEtcdsMax = 32

// eachEtcd calls visit for each name, and returns the non-nil results in the same order. After an error it starts no
// further calls, and returns the results so far.
func eachEtcd(c *client.Client, names []string, visit func(virtual.Etcd) (*store.Info, error)) ([]EtcdJSON, error) {
	infos, errs := make([]*store.Info, len(names)), make([]error, len(names))
	var next atomic.Int64
	var failed atomic.Bool
	var workers sync.WaitGroup
	for range min(ConcurrentEtcdsMax, len(names)) {
		workers.Go(func() {
			for i := int(next.Add(1) - 1); i < len(names) && !failed.Load(); i = int(next.Add(1) - 1) {
				infos[i], errs[i] = visit(virtual.Etcd{Cluster: c, Name: names[i]})
				if errs[i] != nil {
					failed.Store(true)
				}
			}
		})
	}
	workers.Wait()
	results := []EtcdJSON{}
	for i, info := range infos {
		if info != nil {
			results = append(results, toEtcdJSON(c, names[i], info))
		}
	}
	if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
		return results, withoutCode(errs[i])
	}
	return results, nil
}

type EtcdJSON struct {
	Name               string `json:"name"`
	Revision           int64  `json:"revision"`
	Compacted          int64  `json:"compacted"`
	Keys               int64  `json:"keys"`
	Leases             int64  `json:"leases"`
	Bytes              int64  `json:"bytes"`
	Importing          bool   `json:"importing"`
	Damaged            bool   `json:"damaged,omitempty"`
	Shard              uint64 `json:"shard"`
	Group              uint64 `json:"group"`
	MaxBytes           int64  `json:"max_bytes"`
	MaxRequestBytes    int64  `json:"max_request_bytes"`
	MaxWatches         int64  `json:"max_watches"`
	MaxRate            int64  `json:"max_rate"`
	ProgressIntervalMs int64  `json:"progress_interval_ms"`
	MaxTxnOps          int64  `json:"max_txn_ops"`
	KeepRevisions      int64  `json:"keep_revisions"`
}

// toEtcdJSON describes a virtual etcd for the output. It needs the client's shard map, so c must have completed a
// request.
func toEtcdJSON(c *client.Client, name string, i *store.Info) EtcdJSON {
	shard, owner := c.Map().Owner([]byte(store.Key(name)))
	return EtcdJSON{Name: name, Revision: i.Revision, Compacted: i.Compacted, Keys: i.Keys, Leases: i.Leases, Bytes: i.Bytes,
		Importing: i.Loading, Damaged: i.Damaged, Shard: uint64(shard), Group: uint64(owner.Group), MaxBytes: i.MaxBytes, MaxRequestBytes: i.MaxRequestBytes,
		MaxWatches: i.MaxWatches, MaxRate: i.MaxRate, ProgressIntervalMs: i.ProgressInterval.Milliseconds(),
		MaxTxnOps: i.TxnOpsLimit(), KeepRevisions: i.KeepRevisions}
}

// etcdLimits holds the flags for store.Settings.
type etcdLimits struct {
	store.Settings
	bytes, requestBytes string
}

// add registers the flags. showDefaults adds the defaults to their help, for commands that create etcds.
func (l *etcdLimits) add(c *cobra.Command, showDefaults bool) {
	help := func(text string, defaultValue any) string {
		if showDefaults {
			return fmt.Sprintf("%s (default %v)", text, defaultValue)
		}
		return text
	}
	d, f := store.Defaults, c.Flags()
	f.StringVar(&l.bytes, "max-bytes", "", help("refuse puts above this `SIZE` of keys, values and history", bytesize.Text(d.MaxBytes)))
	f.StringVar(&l.requestBytes, "max-request-bytes", "", help("refuse writes above this `SIZE`, at most 4MiB", bytesize.Text(d.MaxRequestBytes)))
	f.Int64Var(&l.MaxWatches, "max-watches", 0, help("watchers at each node", d.MaxWatches))
	f.Int64Var(&l.MaxRate, "max-rate", 0, help("calls a second at each node", d.MaxRate))
	f.DurationVar(&l.ProgressInterval, "progress-interval", 0, help("time between progress notifications of an idle watch", d.ProgressInterval))
	f.Int64Var(&l.MaxTxnOps, "max-txn-ops", 0, help("refuse transactions with more than `N` compares, or operations in a branch", d.TxnOpsLimit()))
	f.Int64Var(&l.KeepRevisions, "keep-revisions", 0, help("compact automatically, and keep `N` old revisions; 0 turns that off", d.KeepRevisions))
}

// read validates the flags and returns the settings. A setting whose flag is not given is 0.
func (l *etcdLimits) read(c *cobra.Command) (store.Settings, error) {
	cli.WarnOfSizes(c, "max-bytes", "max-request-bytes")
	s := l.Settings
	s.MaxBytes, _ = bytesize.Parse(l.bytes) // An invalid size yields 0, which is refused below.
	s.MaxRequestBytes, _ = bytesize.Parse(l.requestBytes)
	for _, f := range []struct {
		name, want string
		valid      bool
	}{
		{"max-bytes", "a size above 0, such as 512MiB", s.MaxBytes > 0},
		{"max-request-bytes", "a size above 0 and up to 4MiB", s.MaxRequestBytes > 0 && s.MaxRequestBytes <= store.RequestBytesMax},
		{"max-watches", "more than 0", s.MaxWatches > 0},
		{"max-rate", "more than 0", s.MaxRate > 0},
		{"progress-interval", "at least " + store.ProgressIntervalMin.String(), s.ProgressInterval >= store.ProgressIntervalMin},
		{"max-txn-ops", fmt.Sprintf("a number from %d to %d", store.TxnOpsMin, store.TxnOpsMax),
			s.MaxTxnOps >= store.TxnOpsMin && s.MaxTxnOps <= store.TxnOpsMax},
		{"keep-revisions", "0 or more", s.KeepRevisions >= 0},
	} {
		if flag := c.Flag(f.name); flag.Changed && !f.valid {
			return s, cli.Usagef("--%s %q: want %s", f.name, flag.Value, f.want)
		}
	}
	if c.Flag("keep-revisions").Changed && s.KeepRevisions == 0 {
		s.KeepRevisions = store.KeepAll
	}
	return s, nil
}

func newEtcdCreateCommand(g *cli.Globals) *cobra.Command {
	var limits etcdLimits
	command := &cobra.Command{
		Use:   "create NAME...",
		Short: "Create empty virtual etcds",
		Long: `Create empty virtual etcds. A name has up to 63 lowercase letters, digits and
hyphens, because it is the first label of a host name. The exit code is 1 if one
exists already; that one is not changed, and the others are created.

With TLS, each client needs a user: the common name of its certificate. --user
turns that user on, creates it if necessary, and lets it read and write these
etcds. For read-only access, run:

  flotilla user set CN on '%R~etcd:{NAME}' '+flotilla|etcd'`,
		Example: `  flotilla etcd create team-a team-b
  flotilla etcd create team-c --max-bytes 512MiB --user team-c-apiserver`,
		Args: cli.CheckArgs,
	}
	limits.add(command, true /* showDefaults */)
	user := command.Flags().String("user", "", "let the user or certificate with this `NAME` read and write these etcds")
	g.AddOutputFlag(command)
	command.RunE = func(cmd *cobra.Command, args []string) error {
		settings, err := limits.read(cmd)
		if err != nil {
			return err
		}
		names, err := etcdNames(args)
		if err != nil {
			return err
		}
		return withEtcdClient(cmd.Context(), g, func(ctx context.Context, c *client.Client) error {
			created, err := eachEtcd(c, names, func(e virtual.Etcd) (*store.Info, error) {
				info, err := virtual.Call(ctx, e, store.Create, &store.Creation{Settings: settings})
				if status.Code(err) == codes.AlreadyExists {
					return nil, nil
				}
				return info, err
			})
			if err == nil && len(created) < len(names) {
				err = fmt.Errorf("the name is taken: %s; see flotilla etcd list", abbreviateNames(missingNames(names, created)))
			}
			if len(created) == 0 {
				return err
			}
			return errors.Join(printEtcds(g, cmd.OutOrStdout(), "created", created), grantEtcds(ctx, g, cmd.ErrOrStderr(), *user, created), err)
		})
	}
	return command
}

func namesOf(etcds []EtcdJSON) []string {
	return report.ConvertAll(etcds, func(e EtcdJSON) string { return e.Name })
}

// missingNames returns the names that are not among etcds. etcds must be sorted by name.
func missingNames(names []string, etcds []EtcdJSON) []string {
	existing := namesOf(etcds)
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { _, found := slices.BinarySearch(existing, name); return found })
}

// abbreviateNames lists the first few names, and counts the rest.
func abbreviateNames(names []string) string {
	const shownMax = 5
	if len(names) > shownMax {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:shownMax], ", "), len(names)-shownMax)
	}
	return cli.JoinWords(names, "and")
}

// printEtcds prints the virtual etcds that a command has created, changed or deleted.
func printEtcds(g *cli.Globals, out io.Writer, verb string, etcds []EtcdJSON) error {
	if g.Output == "json" {
		return cli.WriteJSON(out, etcds)
	}
	_, err := fmt.Fprintf(out, "%s %s: %s\n", verb, phrase.Count(len(etcds), "virtual etcd"), abbreviateNames(namesOf(etcds)))
	return err
}

// grantEtcds prints how clients reach new etcds. If user is not empty, it also gives that user access to them.
func grantEtcds(ctx context.Context, g *cli.Globals, stderr io.Writer, user string, etcds []EtcdJSON) error {
	if g.Output != "json" {
		printEtcdAdvice(stderr, etcds, user != "")
	}
	if user == "" {
		return nil
	}
	change := userfile.Change{Name: user, Rules: append([]string{"on", "+flotilla|etcd"}, report.ConvertAll(etcds, func(e EtcdJSON) string { return "~" + store.Key(e.Name) })...)}
	s := &userSetter{g: g, stderr: stderr}
	if err := s.send(ctx, change, true /* isLast */); err != nil {
		return fmt.Errorf("the user %q is not set, use flotilla user set: %w", user, err)
	}
	warnUnconfirmed(stderr, s.unconfirmed)
	s.warn(ctx, []userfile.Change{change})
	return nil
}

func printEtcdAdvice(stderr io.Writer, etcds []EtcdJSON, hasUser bool) {
	name := "NAME"
	if len(etcds) == 1 {
		name = etcds[0].Name
	}
	host := fmt.Sprintf("a host name such as %s.etcd.example", name)
	if name == store.Default {
		host = "its IP address"
	}
	fmt.Fprintf(stderr, "Clients connect to the --etcd-listen port of any node, with %s.\n", host)
	if !hasUser {
		fmt.Fprintf(stderr, "To give a certificate or user only this etcd (%%R~ instead of ~ for read-only access):\n"+
			"  flotilla user set CN on '~%s' '+flotilla|etcd'\n", store.Key(name))
	}
}

func newEtcdListCommand(g *cli.Globals) *cobra.Command {
	return cli.WithOutput(g, &cobra.Command{
		Use:   "list [NAME...]",
		Short: "List virtual etcds with their sizes and shards",
		Long: `List all virtual etcds, or those that are named. SIZE includes the history that is
not yet compacted. "flotilla shard move SHARD GROUP" moves an etcd, together with
all else in its shard. -o json also shows the other limits.`,
	}, listEtcds, func(etcds []EtcdJSON) []EtcdJSON { return etcds }, printEtcdTable)
}

func listEtcds(ctx context.Context, g *cli.Globals, args []string) (etcds []EtcdJSON, err error) {
	names, err := etcdNames(args)
	if err != nil {
		return nil, err
	}
	err = withEtcdClient(ctx, g, func(ctx context.Context, c *client.Client) (err error) {
		if len(args) == 0 {
			if names, err = scanEtcds(ctx, c); err != nil {
				return err
			}
		}
		etcds, err = eachEtcd(c, names, func(e virtual.Etcd) (*store.Info, error) {
			info, err := describeEvenIfDamaged(ctx, e)
			// Skip an etcd that was just deleted, and an ordinary key whose name only looks like that of an etcd.
			if len(args) == 0 && (store.IsMissing(err) || status.Code(err) == codes.FailedPrecondition) {
				return nil, nil
			}
			return info, err
		})
		return err
	})
	return etcds, err
}

// describeEvenIfDamaged describes an etcd. If that needs a part that is lost, only Info.Damaged is set.
func describeEvenIfDamaged(ctx context.Context, e virtual.Etcd) (*store.Info, error) {
	info, err := e.Describe(ctx)
	if status.Code(err) == codes.DataLoss {
		return &store.Info{Damaged: true}, nil
	}
	return info, err
}

// scanEtcds returns the sorted names of all keys that may be virtual etcds.
func scanEtcds(ctx context.Context, c *client.Client) (names []string, err error) {
	for item, err := range c.Scan(ctx, client.Prefix(store.KeyPrefix), client.KeysOnly()) {
		if err != nil {
			return nil, err
		}
		if name, ok := store.NameOf(item.Key); ok {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names, nil
}

func printEtcdTable(out io.Writer, etcds []EtcdJSON) error {
	t := cli.NewTable(out, "name", "revision", "keys", "leases", "size", "limit", "shard", "group")
	for _, e := range etcds {
		revision := fmt.Sprint(e.Revision)
		if e.Importing {
			revision = "importing"
		}
		if e.Damaged {
			revision = "damaged"
		}
		t.Row(e.Name, revision, e.Keys, e.Leases, bytesize.Text(e.Bytes), bytesize.Text(e.MaxBytes), e.Shard, e.Group)
	}
	return t.Flush()
}

func newEtcdSetCommand(g *cli.Globals) *cobra.Command {
	var limits etcdLimits
	command := &cobra.Command{
		Use:   "set NAME...",
		Short: "Change the limits of virtual etcds",
		Long: `Change the limits that are given; the others stay. A node learns of --max-watches,
--max-rate and --progress-interval within 30 seconds. The others apply at once.

With --keep-revisions, the etcd compacts its history within seconds, also if it is
full already. Older revisions are then gone for good.`,
		Example: `  flotilla etcd set team-a --max-bytes 4GiB
  flotilla etcd set team-b --keep-revisions 10000`,
		Args: cli.CheckArgs,
	}
	limits.add(command, false /* showDefaults */)
	g.AddOutputFlag(command)
	command.RunE = func(cmd *cobra.Command, args []string) error {
		settings, err := limits.read(cmd)
		if err != nil {
			return err
		}
		if settings == (store.Settings{}) {
			return cli.Usagef("missing a limit to change, such as --max-bytes")
		}
		names, err := etcdNames(args)
		if err != nil {
			return err
		}
		return withEtcdClient(cmd.Context(), g, func(ctx context.Context, c *client.Client) error {
			changed, err := eachEtcd(c, names, func(e virtual.Etcd) (*store.Info, error) {
				return virtual.Call(ctx, e, store.Configure, &settings)
			})
			if len(changed) == 0 {
				return err
			}
			return errors.Join(printEtcds(g, cmd.OutOrStdout(), "changed", changed), err)
		})
	}
	return command
}

func newEtcdDeleteCommand(g *cli.Globals) *cobra.Command {
	command := &cobra.Command{
		Use:   "delete NAME...",
		Short: "Delete virtual etcds with all their keys",
		Long: `Delete virtual etcds with their keys, history and leases. Nothing is deleted if one
of them does not exist, or if one has keys and --accept-loss is not given. An
incomplete import does not need that flag.

Users keep their rules, so they can use a new etcd of the same name. The etcd
default is created again, empty, when a client uses it.`,
		Example: "  flotilla etcd delete team-a --accept-loss",
		Args:    cli.CheckArgs,
	}
	acceptLoss := command.Flags().Bool("accept-loss", false, "delete them even if they have keys")
	g.AddOutputFlag(command)
	command.RunE = func(cmd *cobra.Command, args []string) error {
		names, err := etcdNames(args)
		if err != nil {
			return err
		}
		return withEtcdClient(cmd.Context(), g, func(ctx context.Context, c *client.Client) error {
			deleted, err := deleteEtcds(ctx, c, names, *acceptLoss)
			if len(deleted) == 0 {
				return err
			}
			return errors.Join(printEtcds(g, cmd.OutOrStdout(), "deleted", deleted), err)
		})
	}
	return command
}

// deleteEtcds deletes the named etcds, and returns their descriptions from just before the deletion.
func deleteEtcds(ctx context.Context, c *client.Client, names []string, acceptLoss bool) ([]EtcdJSON, error) {
	describe := func(e virtual.Etcd) (*store.Info, error) {
		info, err := describeEvenIfDamaged(ctx, e)
		switch {
		case err == nil && info.Damaged && !acceptLoss:
			return nil, fmt.Errorf("a part of the virtual etcd %s is lost: add --accept-loss to delete the rest", e.Name)
		case store.IsMissing(err):
			return nil, fmt.Errorf("there is no virtual etcd %s: see flotilla etcd list", e.Name)
		case err == nil && info.HasData() && !acceptLoss:
			return nil, fmt.Errorf("the virtual etcd %s has %s: add --accept-loss to delete it", e.Name, phrase.Count(info.Keys, "key"))
		}
		return info, err
	}
	if _, err := eachEtcd(c, names, describe); err != nil {
		return nil, fmt.Errorf("nothing was deleted: %w", err)
	}
	return eachEtcd(c, names, func(e virtual.Etcd) (*store.Info, error) {
		info, err := describe(e)
		if err == nil && info.Damaged {
			// The conditions of Drop cannot be checked without the lost part.
			_, err = virtual.Call(ctx, e, store.Drop, new(store.Nothing))
		} else if err == nil {
			err = e.Drop(ctx, store.Deletion{ID: info.ID, AcceptLoss: acceptLoss})
		}
		if err != nil {
			return nil, err
		}
		return info, nil
	})
}
