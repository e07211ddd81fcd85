package datacmd

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// ChangeJSON is one line of watch. Fields that an event does not have are empty.
type ChangeJSON struct {
	Kind      string `json:"kind"`
	Shard     int    `json:"shard"`
	Version   uint64 `json:"version"`
	Key       string `json:"key"`
	KeyBase64 string `json:"key_base64,omitempty"`
	Value     string `json:"value"`
	Encoding  string `json:"encoding"`
	ExpiresAt string `json:"expires_at"`
	// End is the exclusive upper bound of a clear event, which deletes a range of keys.
	End string `json:"end"`
	// Prefix restricts a clear to the keys with this prefix.
	Prefix string `json:"prefix"`

	EndBase64    string `json:"end_base64,omitempty"`
	PrefixBase64 string `json:"prefix_base64,omitempty"`

	// Token is set with --tokens. Passing it to --from continues after this event.
	Token string `json:"token"`
}

func toChangeJSON(e client.Event) ChangeJSON {
	j := ChangeJSON{Kind: e.Kind.String(), Shard: e.Shard, Version: e.Version, Key: e.Key, Value: string(e.Value), Encoding: "utf-8", End: e.End, Prefix: e.Prefix,
		KeyBase64: cli.Base64IfBinary(e.Key), EndBase64: cli.Base64IfBinary(e.End), PrefixBase64: cli.Base64IfBinary(e.Prefix)}
	if !utf8.Valid(e.Value) {
		j.Value, j.Encoding = base64.StdEncoding.EncodeToString(e.Value), "base64"
	}
	if !e.Expires.IsZero() {
		j.ExpiresAt = e.Expires.UTC().Format(time.RFC3339Nano)
	}
	return j
}

// printEvent prints one event as a line of text.
func printEvent(out io.Writer, e client.Event) error {
	var err error
	switch e.Kind {
	case client.EventPut:
		_, err = fmt.Fprintf(out, "%v\t%d\t%s\t%s\n", e.Kind, e.Version, report.PrintableKey(e.Key), cli.ShownValue(e.Value))
	case client.EventDelete, client.EventExpired:
		_, err = fmt.Fprintf(out, "%v\t%d\t%s\n", e.Kind, e.Version, report.PrintableKey(e.Key))
	case client.EventClear:
		_, err = fmt.Fprintf(out, "%v\t%d\tfrom %q to %q, prefix %q\n", e.Kind, e.Version, e.Key, e.End, e.Prefix)
	default:
		_, err = fmt.Fprintf(out, "%v\t%d\tshard %d\n", e.Kind, e.Version, e.Shard)
	}
	return err
}

// watchFlags holds the flags of watch.
type watchFlags struct {
	*cli.Globals
	prefix  string
	keys    cli.KeySyntax
	from    string
	state   bool
	tokens  bool
	timeout time.Duration
}

func newWatchCommand(g *cli.Globals) *cobra.Command {
	f := &watchFlags{Globals: g}
	command := &cobra.Command{
		Use:   "watch KEY | --prefix PREFIX",
		Short: "Print changes to keys as they happen",
		Long: `Print every change to KEY, or to all keys that start with --prefix, until you
stop the command with Ctrl-C. Each line has the kind of change, the version,
the key and the value. With -o json, each line is an object.

The changes of a shard arrive in order, each exactly once, even while the shard
moves or its leader changes. Changes of different shards have no common order.

The cluster keeps recent changes only. If a watch falls too far behind in a
shard, it prints "reset", then the keys of that shard as they are now, then
"complete", and continues. With --state, it begins like that in every shard.

When the command ends, it prints the --from flag with which the next watch
continues where this one stopped.`,
		Example: `  flotilla watch greeting
  flotilla watch --prefix user: -o json`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if (len(args) == 1) == cmd.Flags().Changed("prefix") {
				return cli.Usagef("want either KEY or --prefix; usage: flotilla watch KEY | --prefix PREFIX")
			}
			return g.Cluster.Explain(cmd.Context(), f.run(cmd, args))
		},
	}
	command.Flags().StringVar(&f.prefix, "prefix", "", "watch all keys that start with this text (\"\" means all keys)")
	command.Flags().StringVar(&f.from, "from", "", "continue after this `TOKEN|VERSION`; a version works only with KEY")
	command.Flags().BoolVar(&f.state, "state", false, "print the existing keys first")
	command.Flags().BoolVar(&f.tokens, "tokens", false, "with -o json, add a token to each line, for --from")
	command.Flags().DurationVar(&f.timeout, "timeout", cli.DataTimeoutDefault, "give up if the watch cannot start within this time")
	f.keys.Add(command.Flags())
	command.MarkFlagsMutuallyExclusive("from", "state")
	g.AddOutputFlag(command)
	return command
}

// options returns the options that select where the watch starts.
func (f *watchFlags) options(isSingleKey bool) ([]client.WatchOption, error) {
	if f.state {
		return []client.WatchOption{client.WithState()}, nil
	}
	if f.from == "" {
		return nil, nil
	}
	if version, err := strconv.ParseUint(f.from, 10, 64); err == nil {
		if !isSingleKey {
			return nil, cli.Usagef("--from %s: a version works only with KEY; with --prefix, want a token", f.from)
		}
		return []client.WatchOption{client.FromVersion(version)}, nil
	}
	token, err := base64.RawURLEncoding.DecodeString(f.from)
	if err != nil {
		return nil, cli.Usagef("--from %q: want a token that an earlier watch printed, or a version", f.from)
	}
	return []client.WatchOption{client.FromToken(token)}, nil
}

func (f *watchFlags) run(cmd *cobra.Command, args []string) error {
	if f.timeout <= 0 {
		return cli.Usagef("--timeout %s: want more than 0", f.timeout)
	}
	keyOrPrefix := &f.prefix
	if len(args) == 1 {
		keyOrPrefix = &args[0]
	}
	if err := f.keys.DecodeAll(keyOrPrefix); err != nil {
		return err
	}
	options, err := f.options(len(args) == 1)
	if err != nil {
		return err
	}
	c, err := f.Cluster.NewKV(client.Options{Timeout: f.timeout})
	if err != nil {
		return err
	}
	defer c.Close()
	ctx := cmd.Context()
	if err := f.Cluster.WaitMap(ctx, c); err != nil {
		return err
	}
	var w *client.Watcher
	if len(args) == 1 {
		w, err = c.Watch(ctx, args[0], options...)
	} else {
		w, err = c.WatchPrefix(ctx, f.prefix, options...)
	}
	if err != nil {
		return err
	}
	defer w.Close()
	token, err := f.print(ctx, w, cmd.OutOrStdout())
	fmt.Fprintf(cmd.ErrOrStderr(), "to continue: --from %s\n", base64.RawURLEncoding.EncodeToString(token))
	if ctx.Err() != nil && errors.Is(err, ctx.Err()) {
		return nil // An interrupt is the normal way to end a watch.
	}
	return err
}

// print prints events until reading or printing one fails. It returns the token with
// which the next watch continues after the last event that was printed.
func (f *watchFlags) print(ctx context.Context, w *client.Watcher, out io.Writer) (token []byte, err error) {
	for {
		// Take the token before Next, so that an event that cannot be printed is delivered again.
		token = w.Token()
		e, err := w.Next(ctx)
		if err != nil {
			return w.Token(), err
		}
		if f.Output != "json" {
			err = printEvent(out, e)
		} else {
			line := toChangeJSON(e)
			if f.tokens {
				line.Token = base64.RawURLEncoding.EncodeToString(w.Token())
			}
			err = cli.WriteJSONLine(out, line)
		}
		if err != nil {
			return token, err
		}
	}
}
