package usercmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func NewAccessCommand(g *cli.Globals) *cobra.Command {
	status := cli.WithOutput(g, &cobra.Command{
		Use:   "status",
		Short: "Show whether rights are enforced, and who is or would be refused",
		Long: `Show whether rights are enforced, which clients of the last seven days would be
refused and why, what stays unprotected, and the latest refusals of all nodes.

Clients are recorded only with TLS: those of the gRPC port, and Redis clients that
work as default without a password. Their keys are not recorded, so check the
rules for keys with "flotilla explain access". -o json lists all recorded clients
and all refusals that the nodes remember.`,
	}, getAccess, func(a AccessJSON) AccessJSON { return a }, printAccess)
	return cli.NewParentCommand("access", "Check and enforce the rights of clients",
		`A cluster with TLS enforces rights: a certificate must be that of a node or a user.
If that is turned off, a certificate without a user may do everything.`,
		status, cli.AsOrder(g, newEnforceCommand(g), untilConfirmed), cli.AsOrder(g, newDismissCommand(g), cli.AlwaysWaits))
}

func newDismissCommand(g *cli.Globals) *cobra.Command {
	return &cobra.Command{
		Use:   "dismiss",
		Short: "End the warning that a restore or a take-over has left out users",
		Long: `If a cluster gets the keys of another one but not its rights, "flotilla status" warns
until you set a user, and enforce rights if the other one did. This command ends that
warning, and changes no rights.`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			change := &flotillav1.ChangeAccessRequest_MissingRights{MissingRights: new(flotillav1.MissingRights)}
			if _, err := changeAccess(c.Context(), g, &flotillav1.ChangeAccessRequest{Change: change}); err != nil {
				return err
			}
			_, err := fmt.Fprintln(c.OutOrStdout(), "the warning about missing rights is dismissed")
			return err
		},
	}
}

type AccessJSON struct {
	Enforced      bool         `json:"enforced"`
	TLS           bool         `json:"tls"`
	ClientsSince  string       `json:"clients_since"`
	Clients       []clientJSON `json:"clients"`
	SilentNodes   []string     `json:"silent_nodes"`
	OutdatedNodes []string     `json:"outdated_nodes"`
	Warnings      []string     `json:"warnings"`
	// Refusals is sorted by time, newest first.
	Refusals []refusalJSON `json:"refusals"`
}

type clientJSON struct {
	// Name is the common name in the client's certificate.
	Name  string   `json:"name"`
	Port  string   `json:"port"` // "grpc" or "redis"
	Host  string   `json:"host"`
	Needs []string `json:"needs"`
	Last  string   `json:"last"`
	// Problem says why the client is refused once rights are enforced. It is empty if the client is accepted.
	Problem string `json:"problem"`
}

type refusalJSON struct {
	Last         string `json:"last"`
	Count        uint64 `json:"count"`
	Node         string `json:"node"`
	User         string `json:"user"`
	Reason       string `json:"reason"`
	Object       string `json:"object"`
	ObjectBase64 string `json:"object_base64,omitempty"`
	Context      string `json:"context"`
	Client       string `json:"client"`
}

func getAccess(ctx context.Context, g *cli.Globals, _ []string) (AccessJSON, error) {
	r, err := admin.CallAccess(ctx, &g.Cluster, flotillav1.AccessClient.GetAccessRecord, &flotillav1.GetAccessRecordRequest{Clients: true})
	if err != nil {
		return AccessJSON{}, err
	}
	timeText := func(t time.Time) string { return t.UTC().Format(time.RFC3339) }
	return AccessJSON{
		Enforced: r.Enforced, TLS: r.Tls, ClientsSince: timeText(time.UnixMilli(r.ClientsSinceMs)),
		SilentNodes: report.ConvertAll(r.SilentNodes, cli.PlainText), Warnings: report.ConvertAll(r.Warnings, cli.PlainText),
		OutdatedNodes: report.ConvertAll(r.OutdatedNodes, cli.PlainText),
		Clients: report.ConvertAll(r.Clients, func(c *flotillav1.SeenClient) clientJSON {
			return clientJSON{Name: string(c.Name), Port: c.Door, Host: c.Host, Needs: report.ConvertAll(c.Needs, cli.PlainText), Last: timeText(time.UnixMilli(c.LastMs)), Problem: c.Problem}
		}),
		Refusals: report.ConvertAll(r.Refusals, func(r *flotillav1.Refusal) refusalJSON {
			return refusalJSON{Last: timeText(time.Unix(0, r.LastNs)), Count: r.Count, Node: r.Node, User: string(r.User), Reason: r.Reason,
				Object: string(r.Object), ObjectBase64: cli.Base64IfBinary(string(r.Object)), Context: r.Context, Client: string(r.Client)}
		}),
	}, nil
}

// refusedClients returns the clients that are refused if rights are enforced.
func (a AccessJSON) refusedClients() []clientJSON {
	return slices.DeleteFunc(slices.Clone(a.Clients), func(c clientJSON) bool { return c.Problem == "" })
}

// refusalsShownMax limits the refusals in the text output.
const refusalsShownMax = 10

func printAccess(out io.Writer, a AccessJSON) error {
	switch {
	case a.Enforced:
		fmt.Fprintln(out, "rights are enforced: a certificate must be that of a node or a user")
	case a.TLS:
		fmt.Fprintln(out, "rights are not enforced: a certificate without a user may do everything")
	default:
		fmt.Fprintln(out, "rights are not enforced, which needs TLS: commands and Go clients are the user default")
	}
	if err := printClients(out, a); err != nil || len(a.Refusals) == 0 {
		return err
	}
	fmt.Fprintln(out, "\nlatest refusals:")
	t := cli.NewTable(out, "time", "count", "node", "user", "reason", "object", "context", "from")
	for _, r := range a.Refusals[:min(len(a.Refusals), refusalsShownMax)] {
		_, from, _ := strings.Cut(r.Client, "addr=")
		from, _, _ = strings.Cut(from, " ")
		t.Row(r.Last, r.Count, r.Node, cmp.Or(r.User, "-"), r.Reason, report.PrintableKey(r.Object), r.Context, cmp.Or(from, "-"))
	}
	return t.Flush()
}

// printClients prints the clients that are or would be refused, and warns if the list may be incomplete.
func printClients(out io.Writer, a AccessJSON) error {
	refused, verb := a.refusedClients(), "would be refused"
	if a.Enforced {
		verb = "would be refused now"
	}
	if a.TLS {
		fmt.Fprintf(out, "%s recorded since %s; %d %s\n", phrase.Count(len(a.Clients), "client"), a.ClientsSince, len(refused), verb)
	}
	if len(refused) > 0 {
		fmt.Fprintln(out)
		t := cli.NewTable(out, "client", "port", "host", "last seen", "needs", "problem")
		for _, c := range refused {
			t.Row(cmp.Or(c.Name, "-"), c.Port, c.Host, c.Last, strings.Join(c.Needs, " "), c.Problem)
		}
		if err := t.Flush(); err != nil {
			return err
		}
	}
	if len(a.SilentNodes)+len(a.OutdatedNodes)+len(a.Warnings) > 0 {
		fmt.Fprintln(out)
	}
	for _, name := range a.SilentNodes {
		fmt.Fprintf(out, "warning: node %s did not answer, so its clients and refusals are missing, "+
			"and it may have old users\n", report.Printable(name))
	}
	for _, name := range a.OutdatedNodes {
		fmt.Fprintf(out, "warning: node %s does not have the last change of the users yet\n", report.Printable(name))
	}
	for _, warning := range a.Warnings {
		fmt.Fprintf(out, "warning: %s\n", report.Printable(warning))
	}
	return nil
}

func newEnforceCommand(g *cli.Globals) *cobra.Command {
	var force, off bool
	command := &cobra.Command{
		Use:   "enforce",
		Short: "Refuse certificates that belong to no node and no user",
		Long: `Enforce rights again after --off, or before the upgrade from 0.8.0 is finished.
This needs TLS. From then on:
  - a certificate must be that of a node or a user;
  - Redis clients cannot use default without a password. Before the upgrade is
    finished, they can if you have changed that user and left it the rule nopass;
  - the web page asks for a password.

The command first shows which clients of the last seven days would be refused. It
changes nothing if there is one, or if a node does not respond.`,
		Example: `  flotilla access enforce
  flotilla access enforce --off`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			ctx, out := c.Context(), c.OutOrStdout()
			message := "rights are not enforced: a certificate without a user may do everything"
			if !off {
				message = "rights are enforced"
				if err := checkEnforce(ctx, g, out, force); err != nil {
					return err
				}
			}
			change := &flotillav1.ChangeAccessRequest_Enforce{Enforce: !off}
			response, err := changeAccess(ctx, g, &flotillav1.ChangeAccessRequest{Change: change, Confirm: true})
			if err != nil {
				return err
			}
			defer warnUnconfirmed(c.ErrOrStderr(), response.UnconfirmedNodes)
			_, err = fmt.Fprintln(out, message)
			return err
		},
	}
	command.Flags().BoolVar(&force, "force", false, "enforce rights even if clients would be refused, or nodes do not respond")
	command.Flags().BoolVar(&off, "off", false, "stop enforcing rights: a certificate without a user may do everything again. The rules of users still apply")
	command.MarkFlagsMutuallyExclusive("force", "off")
	return command
}

// checkEnforce prints the clients that would be refused. Unless force is set, it returns an error if there are any,
// or if a node did not respond.
func checkEnforce(ctx context.Context, g *cli.Globals, out io.Writer, force bool) error {
	a, err := getAccess(ctx, g, nil)
	if err != nil || a.Enforced || !a.TLS { // Without TLS, the node rejects the request and gives the reason.
		return err
	}
	if err := printClients(out, a); err != nil || force {
		return err
	}
	if n := len(a.refusedClients()); n > 0 {
		return fmt.Errorf("nothing was changed, because %s would be refused: give the rights with flotilla user set, or use --force", phrase.Count(n, "client"))
	}
	if len(a.SilentNodes) > 0 {
		return errors.New("nothing was changed, because some nodes have not reported their clients: try again when they are up, or use --force")
	}
	return nil
}
