package usercmd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/ops/userfile"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
)

func NewUserCommand(g *cli.Globals) *cobra.Command {
	command := cli.NewParentCommand("user", "Create, change, list and delete users",
		`Users have the rules of Redis' ACL SETUSER. The same users apply to Redis
clients, Go clients, these commands and the web page.

Your own user is that of --login, or else the common name of the certificate in
--tls-cert. Without both, it is the user default. If you have locked yourself out,
use a node's certificate; without TLS, use --rescue.`,
		cli.AsOrder(g, newUserSetCommand(g), untilConfirmed), newUserGetCommand(g), newUserListCommand(g),
		cli.AsOrder(g, newUserDeleteCommand(g), untilConfirmed))
	command.PersistentFlags().BoolVar(&g.Cluster.Rescue, "rescue", false, "act without a user or a password, if you are locked out; only without TLS")
	command.PersistentPreRunE = func(*cobra.Command, []string) error {
		if g.Cluster.Rescue && g.Cluster.TLS.Given() {
			return cli.Usagef("--rescue has no effect with TLS: give a node's certificate in --tls-cert and --tls-key instead")
		}
		return nil
	}
	return command
}

// userList holds the users of a cluster, sorted by name.
type userList struct {
	all      []*access.User
	enforced bool
	// isDefaultGuarded is true if no rule can open the user "default" to a certificate without a user.
	isDefaultGuarded bool
}

func getUsers(ctx context.Context, g *cli.Globals) (userList, error) {
	response, err := admin.CallAccess(ctx, &g.Cluster, flotillav1.AccessClient.GetUsers, &flotillav1.GetUsersRequest{Limits: true})
	all := report.ConvertAll(response.GetUsers(), func(w *flotillav1.User) *access.User {
		u := access.Parse(w.Name, string(w.Rules))
		u.Revision = w.Revision
		return u
	})
	hasNodeNames := len(mapcodec.DecodeUsers(response).Nodes) > 0
	return userList{all: all, enforced: response.GetEnforced(), isDefaultGuarded: response.GetEnforced() && hasNodeNames}, err
}

func (us userList) find(name string) (*access.User, error) {
	if i := slices.IndexFunc(us.all, func(u *access.User) bool { return u.Name == name }); i >= 0 {
		return us.all[i], nil
	}
	return nil, fmt.Errorf("there is no user %q: see flotilla user list", name)
}

type UserJSON struct {
	Name      string `json:"name"`
	On        bool   `json:"on"`
	NoPass    bool   `json:"nopass"`
	Passwords int    `json:"passwords"`
	// Rules has the same format as the lines of user list, so unprintable rules are quoted. It has no limits.
	Rules []string `json:"rules"`
	// Unchanged is true for the user "default" until somebody changes its rules.
	Unchanged bool `json:"unchanged"`
	// MaxRate and MaxConnections are 0 without a limit.
	MaxRate        int `json:"max_rate"`
	MaxConnections int `json:"max_connections"`
}

func toUserJSON(u *access.User) UserJSON {
	return UserJSON{Name: u.Name, On: u.On, NoPass: u.NoPass, Passwords: len(u.Passwords), Rules: report.ConvertAll(u.Rules(), report.PrintableKey), Unchanged: userfile.IsUnchanged(u),
		MaxRate: access.LimitsOf(u).Rate, MaxConnections: access.LimitsOf(u).Connections}
}

func newUserGetCommand(g *cli.Globals) *cobra.Command {
	return cli.WithOutput(g, &cobra.Command{Use: "get NAME", Short: "Show the rules of a user"},
		func(ctx context.Context, g *cli.Globals, args []string) (*access.User, error) {
			userList, err := getUsers(ctx, g)
			if err != nil {
				return nil, err
			}
			return userList.find(args[0])
		}, toUserJSON, func(out io.Writer, u *access.User) error { return userfile.Write(out, u) })
}

func newUserListCommand(g *cli.Globals) *cobra.Command {
	return cli.WithOutput(g, &cobra.Command{
		Use:   "list",
		Short: "List the users with their rules",
		Long: `List the users in the format of Redis' ACL LIST. "flotilla user set --file" loads
this output. It has the hashes of the passwords; keep it as secret as those. Limits
follow the other rules, as max-rate=N and max-connections=N.

The user default is a comment as long as nobody has changed its rights, so that
loading the list does not count as a change.`,
		Example: "  flotilla user list > users.new && mv users.new users.acl",
	}, func(ctx context.Context, g *cli.Globals, _ []string) (userList, error) { return getUsers(ctx, g) },
		func(us userList) []UserJSON { return report.ConvertAll(us.all, toUserJSON) },
		func(out io.Writer, us userList) error { return userfile.Write(out, us.all...) })
}

type DeletedJSON struct {
	Deleted          int      `json:"deleted"`
	UnconfirmedNodes []string `json:"unconfirmed_nodes,omitempty"`
}

func newUserDeleteCommand(g *cli.Globals) *cobra.Command {
	command := &cobra.Command{
		Use:   "delete NAME...",
		Short: "Delete users, and disconnect their clients",
		Long: `Delete users, and disconnect their clients. The exit code is 1 if one of them does
not exist; the others are deleted. No node can use the name of a deleted user in
its certificate.`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			return deleteUsers(c.Context(), g, c.OutOrStdout(), c.ErrOrStderr(), slices.Compact(slices.Sorted(slices.Values(args))))
		},
	}
	g.AddOutputFlag(command)
	return command
}

func deleteUsers(ctx context.Context, g *cli.Globals, out, stderr io.Writer, names []string) error {
	response, err := changeAccess(ctx, g, deleteUsersRequest(names))
	if err != nil {
		return err
	}
	defer warnUnconfirmed(stderr, response.UnconfirmedNodes)
	deleted := int(response.Deleted)
	if g.Output == "json" {
		err = cli.WriteJSON(out, DeletedJSON{deleted, response.UnconfirmedNodes})
	} else if deleted > 0 {
		_, err = fmt.Fprintf(out, "deleted %s\n", phrase.Count(deleted, "user"))
	}
	if deleted > 0 && g.Cluster.TLS.Given() {
		if userList, err := getUsers(ctx, g); err == nil && !userList.enforced {
			fmt.Fprintln(stderr, "flotilla: warning: rights are not enforced, so a certificate of a deleted user may now do everything; see flotilla access enforce")
		}
	}
	switch {
	case deleted == len(names):
		return err
	case deleted == 0:
		return fmt.Errorf("there is no user %s: see flotilla user list", cli.JoinWords(report.ConvertAll(names, func(name string) string { return fmt.Sprintf("%q", name) }), "or"))
	}
	return fmt.Errorf("%d of the %d users did not exist", len(names)-deleted, len(names))
}

func deleteUsersRequest(names []string) *flotillav1.ChangeAccessRequest {
	return &flotillav1.ChangeAccessRequest{Change: &flotillav1.ChangeAccessRequest_DeleteUsers{
		DeleteUsers: &flotillav1.DeleteUsers{Names: report.ConvertAll(names, bytesOf)}}, Confirm: true}
}

func bytesOf(text string) []byte { return []byte(text) }

// untilConfirmed is what --wait requires of an order on users.
const untilConfirmed = "all nodes have confirmed the change"

// changeAccess changes the users. An error may quote a rule, so its text is escaped.
func changeAccess(ctx context.Context, g *cli.Globals, r *flotillav1.ChangeAccessRequest) (*flotillav1.ChangeAccessResponse, error) {
	response, err := admin.CallAccess(ctx, &g.Cluster, flotillav1.AccessClient.ChangeAccess, r)
	if err != nil && !report.IsPrintable(err.Error(), "\n") {
		err = refusals.WithText(err, strings.Trim(report.Printable(err.Error()), `"`))
	}
	if nodes := response.GetUnconfirmedNodes(); len(nodes) > 0 {
		g.Order.Await = func(context.Context, io.Writer) error {
			return fmt.Errorf("the change is recorded, but %s did not confirm it", phrase.Count(len(nodes), "node"))
		}
	}
	return response, err
}

// warnUnconfirmed warns about the nodes that have not confirmed a change of the users.
func warnUnconfirmed(stderr io.Writer, nodes []string) {
	if len(nodes) > 0 {
		fmt.Fprintf(stderr, "flotilla: warning: no confirmation from %s: a node that runs but cannot reach "+
			"the config group keeps the old rules; see flotilla access status\n",
			cli.JoinWords(report.ConvertAll(nodes, report.Printable), "and"))
	}
}
