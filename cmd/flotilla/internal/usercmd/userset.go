package usercmd

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/textfile"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/ops/userfile"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

func newUserSetCommand(g *cli.Globals) *cobra.Command {
	s := &userSetter{g: g}
	command := &cobra.Command{
		Use:   "set [NAME] [RULE...]",
		Short: "Create or change a user, or load users from a file",
		Long: `Create a user, or add rules to those that it has. A new user is off and may do
nothing. The change applies at all nodes within a second, also for open connections.

  on, off                      the user may log in, or not
  +get, -flushall              allow or forbid a command
  +@read, -@dangerous, +@all   the same for a category
  ~app:*, %R~app:*, %W~app:*   keys to read and write, to read, to write
  &news:*                      channels
  db=0,3                       only these databases; alldbs allows all
  resetpass, resetkeys, reset  remove the passwords, the keys, everything
  +flotilla|status             the flotilla commands that only read; the others
                               need |change, |backup or |restore

Quote the rules, because shells interpret ~ * & | > and #. One argument may have
several rules, unless it begins with a password (> or <). Flags may appear anywhere.

--password-file and --generate-password add a password; with the rule resetpass
they replace the others. A user that logs in with a certificate needs none.

--max-rate and --max-connections limit the user at each node, on all ports together.
Above the rate, its connections take turns. A connection beyond the limit gets an
error and is closed. A limit stays until you set it to 0, even after the rule reset.
--file removes the limits that the line of a user lacks.

With --file, each user in the file is replaced as a whole, and other users stay
unless you add --delete-others. The file has lines as "flotilla user list" and Redis'
ACL LIST print them. A line that has only limits changes no rights. If a line is wrong,
nothing is changed.`,
		Example: `  flotilla user set ops 'on ~* &* +@all'
  flotilla user set app 'on ~app:* &app:* +@all -@dangerous' --generate-password
  flotilla user set app -@scripting
  flotilla user set batch --max-rate 5000 --max-connections 50
  flotilla user set --file users.acl`,
		Annotations: map[string]string{cli.TakesDashes: "rules"},
		Args:        cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			s.out, s.stderr = c.OutOrStdout(), c.ErrOrStderr()
			switch fromFile := c.Flags().Changed("file"); {
			case fromFile && len(args) > 0:
				return cli.Usagef("unexpected argument %q: with --file, the names and rules are in the file", args[0])
			case !fromFile && s.deleteOthers:
				return cli.Usagef("--delete-others needs --file")
			case fromFile:
				return s.load(c.Context(), c.InOrStdin())
			case len(args) == 0:
				return cli.Usagef("missing NAME; usage: flotilla user set NAME RULE..., or flotilla user set --file FILE")
			}
			limitRules, err := limitRulesOf(c.Flags())
			if err != nil {
				return err
			}
			return s.setOne(c.Context(), userfile.Change{Name: args[0], Rules: append(splitRules(args[1:]), limitRules...)})
		},
	}
	command.Flags().StringVar(&s.passwordFile, "password-file", "", "add the password in this `FILE`")
	command.Flags().BoolVar(&s.generatePassword, "generate-password", false, "add a random password, and print only that; it cannot be shown again")
	command.Flags().StringVar(&s.file, "file", "", "replace the users that are in this `FILE`; - is the standard input")
	command.Flags().BoolVar(&s.deleteOthers, "delete-others", false, "with --file, also delete the users that are not in the file, except default")
	command.MarkFlagsMutuallyExclusive("file", "password-file", "generate-password")
	command.Flags().String(access.MaxRate, "", "allow `N` commands a second at each node; 0 means unlimited")
	command.Flags().String(access.MaxConnections, "", "allow `N` connections to each node; 0 means unlimited")
	command.MarkFlagsMutuallyExclusive("file", access.MaxRate)
	command.MarkFlagsMutuallyExclusive("file", access.MaxConnections)
	g.AddOutputFlag(command)
	return command
}

// limitRulesOf returns the rules for the limits that the flags set.
func limitRulesOf(flags *pflag.FlagSet) (rules []string, err error) {
	for _, name := range []string{access.MaxRate, access.MaxConnections} {
		if flag := flags.Lookup(name); flag.Changed {
			value, err := access.ParseLimit(flag.Value.String())
			if err != nil {
				return nil, cli.Usagef("--%s %q: %v", name, flag.Value, err)
			}
			rules = append(rules, access.LimitRule(name, value))
		}
	}
	return rules, nil
}

// splitRules splits each argument into rules. A password is not split, because it may contain blanks.
func splitRules(args []string) (rules []string) {
	for _, arg := range args {
		if strings.HasPrefix(arg, ">") || strings.HasPrefix(arg, "<") {
			rules = append(rules, arg)
		} else {
			rules = append(rules, strings.FieldsFunc(arg, func(r rune) bool { return strings.ContainsRune(userfile.Blanks, r) })...)
		}
	}
	return rules
}

// userSetter runs flotilla user set.
type userSetter struct {
	g                  *cli.Globals
	file, passwordFile string
	generatePassword   bool
	deleteOthers       bool
	out, stderr        io.Writer
	// unconfirmed lists the nodes that may not have received the changes.
	unconfirmed []string
}

type UsersSetJSON struct {
	Users []string `json:"users"`
	// Password is only set with --generate-password.
	Password         string   `json:"password"`
	UnconfirmedNodes []string `json:"unconfirmed_nodes,omitempty"`
	// Deleted is only set with --delete-others.
	Deleted []string `json:"deleted,omitempty"`
}

func (s *userSetter) setOne(ctx context.Context, c userfile.Change) error {
	passwords, err := s.passwords()
	if err != nil {
		return err
	}
	for _, p := range passwords {
		c.Rules = append(c.Rules, "#"+access.Hash([]byte(p)).String())
	}
	if len(c.Rules) == 0 { // The shell may have parsed the rules as a redirection or a comment.
		return cli.Usagef("missing RULE...; usage: flotilla user set NAME RULE...")
	}
	if err := s.send(ctx, c, true /* isLast */); err != nil {
		return err
	}
	defer s.warn(ctx, []userfile.Change{c})
	result := UsersSetJSON{Users: []string{c.Name}}
	text := fmt.Sprintf("user %q is set", c.Name)
	if s.generatePassword {
		result.Password = passwords[0]
		text = passwords[0]
	}
	return s.print(result, text)
}

// passwords returns the passwords that the flags add. As with a node's password file, clients may send the text in
// the file or its exact bytes.
func (s *userSetter) passwords() ([]string, error) {
	switch {
	case s.generatePassword:
		return []string{rand.Text()}, nil
	case s.passwordFile == "":
		return nil, nil
	}
	// The warnings of cli.ReadPassword are meant for nodes, so they are discarded.
	secret, err := cli.ReadPassword(slog.New(slog.DiscardHandler), "--password-file", s.passwordFile)
	if err == nil && len(secret.Oddities) > 0 {
		fmt.Fprintf(s.stderr, "flotilla: warning: %s %s; clients may give all its text, or its exact bytes\n", s.passwordFile, strings.Join(secret.Oddities, " and "))
	}
	return slices.Compact([]string{secret.Typed, secret.Exact}), err
}

func (s *userSetter) load(ctx context.Context, stdin io.Reader) error {
	changes, err := s.readFile(stdin)
	if err != nil {
		return fmt.Errorf("--file %s: %w; nothing was changed", s.file, err)
	}
	if len(changes) == 0 && !s.deleteOthers {
		fmt.Fprintf(s.stderr, "flotilla: warning: --file %s has no users. If you expected some, check the command that wrote it\n", s.file)
	}
	// A caller that may not list the users leaves their other limits in place.
	before, err := getUsers(ctx, s.g)
	if err != nil && (s.deleteOthers || !admin.IsDenied(err)) {
		return err
	}
	if err := s.checkAgainstCluster(changes, before); err != nil {
		return fmt.Errorf("--file %s: %w; nothing was changed", s.file, err)
	}
	ownName := s.g.Cluster.UserName()
	var others []string
	if s.deleteOthers {
		others = before.namesMissingIn(changes)
		if err := s.delete(ctx, others); err != nil {
			return err
		}
	}
	// Change the caller's own user last, because it may lose the right to change the others.
	if i := slices.IndexFunc(changes, func(c userfile.Change) bool { return c.Name == ownName }); i >= 0 {
		changes = slices.Concat(changes[:i], changes[i+1:], changes[i:i+1])
	}
	for i, c := range changes {
		dropped := before.limitsMissingIn(c)
		for _, rule := range dropped {
			name, _, _ := strings.Cut(rule, "=")
			c.Rules = append(c.Rules, access.LimitRule(name, 0))
		}
		if err := s.send(ctx, c, i == len(changes)-1); err != nil && i == 0 {
			return err
		} else if err != nil {
			return fmt.Errorf("only %d of %d users are set, and the command can be run again: user %q: %w", i, len(changes), c.Name, err)
		}
		if len(dropped) > 0 {
			fmt.Fprintf(s.stderr, "flotilla: warning: user %q no longer has %s, which its line lacks\n", c.Name, cli.JoinWords(dropped, "and"))
		}
	}
	defer s.warn(ctx, changes)
	text := "set " + phrase.Count(len(changes), "user")
	if len(others) > 0 {
		text += ", and deleted " + cli.JoinWords(report.ConvertAll(others, report.PrintableKey), "and")
	}
	return s.print(UsersSetJSON{Users: report.ConvertAll(changes, func(c userfile.Change) string { return c.Name }), Deleted: others}, text)
}

// namesMissingIn returns the names of the users that no change names, except that of the user default.
func (us userList) namesMissingIn(changes []userfile.Change) (names []string) {
	for _, u := range us.all {
		if u.Name != access.Default && !slices.ContainsFunc(changes, func(c userfile.Change) bool { return c.Name == u.Name }) {
			names = append(names, u.Name)
		}
	}
	return names
}

// delete deletes the users of --delete-others.
func (s *userSetter) delete(ctx context.Context, names []string) error {
	if ownName := s.g.Cluster.UserName(); slices.Contains(names, ownName) {
		return fmt.Errorf("--delete-others would delete your own user %q: use a node's certificate; nothing was changed", ownName)
	}
	if len(names) == 0 {
		return nil
	}
	response, err := changeAccess(ctx, s.g, deleteUsersRequest(names))
	s.unconfirmed = response.GetUnconfirmedNodes()
	return err
}

// checkAgainstCluster finds the changes that the cluster would refuse, before it has accepted others. The list of users
// is empty if the caller may not read it.
func (s *userSetter) checkAgainstCluster(changes []userfile.Change, before userList) error {
	count := len(before.all)
	for _, c := range changes {
		if _, exists := before.search(c.Name); exists || len(before.all) == 0 {
			continue
		}
		if _, err := access.Edit(c.Name, "", c.Rules); err != nil {
			return err
		}
		count++
	}
	if u, err := before.find(access.Default); err == nil && userfile.IsUnchanged(u) {
		count-- // The cluster does not store it.
	}
	if s.deleteOthers {
		count -= len(before.namesMissingIn(changes))
	}
	if count > limits.UsersMax {
		return fmt.Errorf("the cluster would have %d users, and allows %d", count, limits.UsersMax)
	}
	return nil
}

// search returns the index of a user. The list is sorted by name.
func (us userList) search(name string) (i int, exists bool) {
	return slices.BinarySearchFunc(us.all, name, func(u *access.User, name string) int { return strings.Compare(u.Name, name) })
}

// limitsMissingIn returns the rules of those limits of a user that a change does not name.
func (us userList) limitsMissingIn(c userfile.Change) []string {
	i, exists := us.search(c.Name)
	if !exists {
		return nil
	}
	return slices.DeleteFunc(access.LimitRules(access.LimitsOf(us.all[i])), func(limit string) bool {
		name, _, _ := strings.Cut(limit, "=")
		return slices.ContainsFunc(c.Rules, func(rule string) bool { return strings.HasPrefix(strings.ToLower(rule), name+"=") })
	})
}

func (s *userSetter) readFile(stdin io.Reader) ([]userfile.Change, error) {
	file := stdin
	if s.file != "-" {
		f, err := os.Open(s.file)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		file = f
	}
	var content bytes.Buffer
	changes, err := userfile.Read(io.TeeReader(file, &content))
	if err != nil || !s.deleteOthers {
		return changes, err
	}
	// A list always has a line for the user default. A blank file is what a failed command leaves.
	if text, _ := textfile.Decode(content.Bytes()); strings.TrimSpace(text) == "" {
		return nil, errors.New("the file is empty, so --delete-others would delete all users")
	}
	return changes, nil
}

// send applies one change. Only the last one asks the nodes for confirmations, which cover the earlier changes too.
func (s *userSetter) send(ctx context.Context, c userfile.Change, isLast bool) error {
	set := &flotillav1.SetUser{Name: []byte(c.Name), Rules: report.ConvertAll(c.Rules, bytesOf)}
	response, err := changeAccess(ctx, s.g,
		&flotillav1.ChangeAccessRequest{Change: &flotillav1.ChangeAccessRequest_SetUser{SetUser: set}, Confirm: isLast})
	s.unconfirmed = response.GetUnconfirmedNodes()
	return err
}

func (s *userSetter) print(result UsersSetJSON, text string) error {
	defer warnUnconfirmed(s.stderr, s.unconfirmed)
	result.UnconfirmedNodes = s.unconfirmed
	if s.g.Output == "json" {
		return cli.WriteJSON(s.out, result)
	}
	_, err := fmt.Fprintln(s.out, text)
	return err
}

// warn prints a warning for each result that the operator probably did not intend.
func (s *userSetter) warn(ctx context.Context, changes []userfile.Change) {
	userList, err := getUsers(ctx, s.g)
	ownName := s.g.Cluster.UserName()
	for _, c := range changes {
		u, _ := userList.find(c.Name)
		isLockedOut := u != nil && (!u.On || u.Permit(access.CallOf("acl|setuser")) != nil)
		switch {
		case c.Name == ownName && admin.IsDenied(err):
			fmt.Fprintf(s.stderr, "flotilla: warning: %q is your own user, and now gets: %s (%s)\n", ownName, admin.OneLine(err), cli.LockoutAdvice(s.g.Cluster.TLS.Given()))
		case c.Name == ownName && isLockedOut:
			fmt.Fprintf(s.stderr, "flotilla: warning: %q is your own user, and may no longer manage users: %s\n", ownName, cli.LockoutAdvice(s.g.Cluster.TLS.Given()))
		case u == nil, access.AreOnlyLimits(c.Rules):
		case !u.On && !slices.ContainsFunc(c.Rules, func(rule string) bool { return strings.EqualFold(rule, "off") }):
			fmt.Fprintf(s.stderr, "flotilla: warning: user %q is off until it gets the rule on\n", u.Name)
		case u.Name == access.Default && userList.isDefaultGuarded:
		case u.On && u.NoPass && u.Name == access.Default:
			fmt.Fprintln(s.stderr, "flotilla: warning: default has the rule nopass: at nodes without --resp-password-file, Redis clients can use it without a password")
		case u.On && u.NoPass:
			fmt.Fprintf(s.stderr, "flotilla: warning: any Redis client can log in as %q, which has the rule nopass; resetpass removes it\n", u.Name)
		}
	}
}
