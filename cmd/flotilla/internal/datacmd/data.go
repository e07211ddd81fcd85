package datacmd

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// dataFlags holds the flags of every data command.
type dataFlags struct {
	*cli.Globals
	timeout time.Duration
	keys    cli.KeySyntax
}

// add gives a data command its shared flags, and makes it call the function run with a client. The client is closed
// afterwards. Commands that print a result add -o themselves.
func (d *dataFlags) add(command *cobra.Command, run func(ctx context.Context, c *client.Client, out io.Writer, args []string) error) *cobra.Command {
	d.keys.Add(command.Flags())
	command.Flags().DurationVar(&d.timeout, "timeout", cli.DataTimeoutDefault, "give up after this time; by default, large transfers get more time")
	command.RunE = func(cmd *cobra.Command, args []string) error {
		return d.withClient(cmd, func(ctx context.Context, c *client.Client) error { return run(ctx, c, cmd.OutOrStdout(), args) })
	}
	return command
}

// withClient calls the function work with a new client, within --timeout.
func (d *dataFlags) withClient(cmd *cobra.Command, work func(context.Context, *client.Client) error) error {
	if d.timeout <= 0 {
		return cli.Usagef("--timeout %s: want more than 0", d.timeout)
	}
	c, err := d.Cluster.NewKV(client.Options{Timeout: d.timeout})
	if err != nil {
		return err
	}
	defer c.Close()
	defer func() { cli.WarnOfClientZone(cmd.ErrOrStderr(), c.Map()) }()
	hasTimeout := cmd.Flags().Changed("timeout")
	return d.Cluster.WhileReachable(cmd.Context(), c, hasTimeout, func(ctx context.Context) error {
		if hasTimeout { // Otherwise the client's timeout applies, which allows for large values.
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, d.timeout)
			defer cancel()
		}
		return work(ctx, c)
	})
}

func NewDataCommands(g *cli.Globals) []*cobra.Command {
	return []*cobra.Command{
		newGetCommand(g), newPutCommand(g), newDelCommand(g), newCasCommand(g),
		newIncrCommand(g), newScanCommand(g), newTxnCommand(g), newWatchCommand(g),
	}
}

// ItemJSON is a key and its value as get and scan print them. If the value is not valid
// UTF-8, Value is base64 and Encoding says so.
type ItemJSON struct {
	Key       string `json:"key"`
	KeyBase64 string `json:"key_base64,omitempty"`
	Value     string `json:"value"`
	Encoding  string `json:"encoding"`
	Version   uint64 `json:"version"`
	ExpiresAt string `json:"expires_at"`
	// Type is empty for a string. The Value of any other type is empty.
	Type string `json:"type,omitempty"`
	// Owned is true if the key ends with its owner.
	Owned bool `json:"owned,omitempty"`
}

func toItemJSON(item client.Item) ItemJSON {
	j := ItemJSON{Key: item.Key, KeyBase64: cli.Base64IfBinary(item.Key), Value: string(item.Value), Encoding: "utf-8", Version: item.Version}
	if !utf8.Valid(item.Value) {
		j.Value, j.Encoding = base64.StdEncoding.EncodeToString(item.Value), "base64"
	}
	if item.Type != client.TypeString {
		j.Type = item.Type.String()
	}
	if !item.Expires.IsZero() {
		j.ExpiresAt = item.Expires.UTC().Format(time.RFC3339Nano)
		j.Owned = item.Owned()
	}
	return j
}

// writeValue writes the value unchanged, unless out is a terminal. A terminal gets the result of terminalText and a
// newline, so that control codes in the value have no effect.
func writeValue(out io.Writer, value []byte) error {
	if cli.IsTerminal(out) {
		_, err := fmt.Fprintln(out, terminalText(value))
		return err
	}
	_, err := out.Write(value)
	return err
}

// terminalText returns printable text unchanged, and quotes anything else.
func terminalText(value []byte) string {
	if report.IsPrintable(strings.ReplaceAll(string(value), "\r\n", "\n"), "\n\t") {
		return string(value)
	}
	return strconv.Quote(string(value))
}

func newGetCommand(g *cli.Globals) *cobra.Command {
	d := &dataFlags{Globals: g}
	var (
		follower bool
		stale    time.Duration
	)
	command := d.add(&cobra.Command{
		Use:   "get KEY",
		Short: "Print the value of a key",
		Long: `Print the value of KEY. If the key does not exist, the exit code is 1.

A pipe or file gets exactly the bytes of the value. A terminal gets an
additional newline, and quotes around a value that is not plain text.

The read is linearizable: it sees every write that was acknowledged before.
Only --stale gives a weaker guarantee.`,
		Example: `  flotilla get greeting
  flotilla get greeting -o json`,
		Args: cli.CheckArgs,
	}, func(ctx context.Context, c *client.Client, out io.Writer, args []string) error {
		var options []client.ReadOption
		if follower {
			options = append(options, client.Follower())
		}
		if err := cli.CheckNotNegative("--stale", stale); err != nil {
			return err
		}
		if stale > 0 {
			options = append(options, client.Stale(stale))
		}
		key, err := d.keys.Decode(args[0])
		if err != nil {
			return err
		}
		item, err := c.Get(ctx, key, options...)
		if err != nil {
			return explainWrongType(ctx, c, key, err)
		}
		if g.Output == "json" {
			return cli.WriteJSON(out, toItemJSON(item))
		}
		return writeValue(out, item.Value)
	})
	command.Flags().BoolVar(&follower, "follower", false, "let any replica serve the read; still linearizable")
	command.Flags().DurationVar(&stale, "stale", 0, "accept a value that is at most this old, from any replica (0 means never)")
	command.MarkFlagsMutuallyExclusive("follower", "stale")
	g.AddOutputFlag(command)
	return command
}

func newPutCommand(g *cli.Globals) *cobra.Command {
	d := &dataFlags{Globals: g}
	var (
		ttl                 time.Duration
		ifAbsent, ifPresent bool
		ifVersion           int64
		value               []byte
	)
	command := d.add(&cobra.Command{
		Use:   "put KEY VALUE",
		Short: "Write a key",
		Long: `Set KEY to VALUE. If VALUE is -, the value is read from standard input. A value
has at most 64 MiB.

With --if-absent, --if-present or --if-version the key is written only if the
condition holds; otherwise the exit code is 1.`,
		Example: `  flotilla put greeting 'hello, fleet'
  flotilla put session:7 active --ttl 30m
  flotilla put picture - < picture.png`,
		Args: cli.CheckArgs,
	}, func(ctx context.Context, c *client.Client, _ io.Writer, args []string) error {
		var options []client.PutOption
		switch {
		case ifVersion < -1:
			return cli.Usagef("--if-version %d: want a version, 0 or -1", ifVersion)
		case ifAbsent:
			options = append(options, client.IfAbsent())
		case ifPresent:
			options = append(options, client.IfPresent())
		case ifVersion >= 0:
			options = append(options, client.IfVersion(uint64(ifVersion)))
		}
		if err := cli.CheckNotNegative("--ttl", ttl); err != nil {
			return err
		}
		if ttl > 0 {
			options = append(options, client.TTL(ttl))
		}
		key, err := d.keys.Decode(args[0])
		if err != nil {
			return err
		}
		_, err = c.Put(ctx, key, value, options...)
		return explainWrongType(ctx, c, key, err)
	})
	command.PreRunE = func(c *cobra.Command, args []string) (err error) {
		value, err = readValueArg(c.Context(), args[1], c.InOrStdin()) // This runs before --timeout starts.
		return err
	}
	command.Flags().DurationVar(&ttl, "ttl", 0, "delete the key after this time, such as 90s or 24h (0 means never)")
	command.Flags().BoolVar(&ifAbsent, "if-absent", false, "write only if the key does not exist")
	command.Flags().BoolVar(&ifPresent, "if-present", false, "write only if the key exists")
	command.Flags().Int64Var(&ifVersion, "if-version", -1, "write only if the key has this `VERSION`; 0 means that it does not exist, -1 any version (see get -o json)")
	command.MarkFlagsMutuallyExclusive("if-absent", "if-present", "if-version")
	return command
}

// readValueArg returns arg, or the content of standard input if arg is "-". It stops reading when the input exceeds the
// largest value, or when ctx ends.
func readValueArg(ctx context.Context, arg string, stdin io.Reader) ([]byte, error) {
	if arg != "-" {
		return []byte(arg), nil
	}
	type input struct {
		value []byte
		err   error
	}
	inputs := make(chan input, 1)
	go func() {
		value, err := io.ReadAll(io.LimitReader(stdin, client.StringBytesMax+1))
		inputs <- input{value, err}
	}()
	select {
	case in := <-inputs:
		if len(in.value) > client.StringBytesMax {
			return nil, cli.Usagef("standard input is too long: a value has at most %d bytes", client.StringBytesMax)
		}
		return in.value, in.err
	case <-ctx.Done(): // The read continues until the process exits.
		return nil, ctx.Err()
	}
}

func newCasCommand(g *cli.Globals) *cobra.Command {
	d := &dataFlags{Globals: g}
	return d.add(&cobra.Command{
		Use:   "cas KEY OLD NEW",
		Short: "Replace the value of a key if it is still OLD",
		Long: `Set KEY to NEW if its value is OLD (compare and swap). Otherwise nothing
changes and the exit code is 1.`,
		Example: "  flotilla cas leader node1 node2",
		Args:    cli.CheckArgs,
	}, func(ctx context.Context, c *client.Client, _ io.Writer, args []string) error {
		key, err := d.keys.Decode(args[0])
		if err != nil {
			return err
		}
		_, err = c.CompareAndSwap(ctx, key, []byte(args[1]), []byte(args[2]))
		if errors.Is(err, client.ErrConditionFailed) {
			return fmt.Errorf("the value of %s is not %q: nothing was changed", report.PrintableKey(key), args[1])
		}
		return explainWrongType(ctx, c, key, err)
	})
}

func newIncrCommand(g *cli.Globals) *cobra.Command {
	d := &dataFlags{Globals: g}
	return d.add(&cobra.Command{
		Use:   "incr KEY [BY]",
		Short: "Add to a number and print the result",
		Long: `Add BY, by default 1, to the integer in KEY, and print the result. A key that
does not exist counts as 0. Write -- before a negative number.`,
		Example: `  flotilla incr visits
  flotilla incr stock -- -3`,
		Args: cli.CheckArgs,
	}, func(ctx context.Context, c *client.Client, out io.Writer, args []string) error {
		delta := int64(1)
		if len(args) == 2 {
			var err error
			delta, err = strconv.ParseInt(args[1], 10, 64)
			if err != nil {
				return cli.Usagef("BY %q: want a 64-bit integer", args[1])
			}
		}
		key, err := d.keys.Decode(args[0])
		if err != nil {
			return err
		}
		value, err := c.Incr(ctx, key, delta)
		if err != nil {
			return explainWrongType(ctx, c, key, err)
		}
		_, err = fmt.Fprintln(out, value)
		return err
	})
}
