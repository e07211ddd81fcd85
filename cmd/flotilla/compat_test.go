package main

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/backupcmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/datacmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/inspectcmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/managecmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/measurecmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/partitioncmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/partitions"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/usercmd"
	"github.com/flotilla-kv/flotilla/internal/ops/bench"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/tests/compat"
)

// releasesDir holds the lists of the commands, flags and JSON fields that earlier releases offered. The tests collect
// the current ones in a compat.Offers, and compare them with those lists.
const releasesDir = "../../tests/compat"

// TestCommandsCompat checks that the commands and flags of earlier releases still exist.
func TestCommandsCompat(t *testing.T) {
	for _, name := range []string{"FLOTILLA_SERVER", "FLOTILLA_TLS_CA", "FLOTILLA_TLS_CERT", "FLOTILLA_TLS_KEY"} {
		t.Setenv(name, "")
	}
	root := newRootCommand()
	root.InitDefaultCompletionCmd()
	root.InitDefaultVersionFlag()
	offers := make(compat.Offers)
	addCommand(offers, root)
	offers.Compare(t, releasesDir, "commands.txt")
}

// argumentsMax is the highest number of arguments that the test tries.
const argumentsMax = 4

func addCommand(offers compat.Offers, c *cobra.Command) {
	path := c.CommandPath()
	offers[path] = "command"
	for _, alias := range c.Aliases {
		offers[path+" alias "+alias] = "alias"
	}
	// A command that only groups others lets all arguments pass, and refuses them when it runs.
	onlyGroups := c.HasSubCommands() && c.Use == c.Name() && c.ValidateArgs([]string{""}) == nil
	for n := range argumentsMax + 1 {
		if c.Runnable() && !onlyGroups && c.ValidateArgs(make([]string, n)) == nil {
			offers[fmt.Sprintf("%s with %d arguments", path, n)] = "accepted"
		}
	}
	add := func(f *pflag.Flag) {
		offers[path+" --"+f.Name] = fmt.Sprintf("%s, default %q", f.Value.Type(), f.DefValue)
		if f.Shorthand != "" {
			offers[path+" -"+f.Shorthand] = "--" + f.Name
		}
	}
	c.LocalNonPersistentFlags().VisitAll(add)
	c.PersistentFlags().VisitAll(add)
	for _, sub := range c.Commands() {
		addCommand(offers, sub)
	}
}

// TestJSONCompat checks that -o json still has the fields of earlier releases.
func TestJSONCompat(t *testing.T) {
	offers := make(compat.Offers)
	for command, printed := range map[string]any{
		"access status":         usercmd.AccessJSON{},
		"explain access":        usercmd.VerdictJSON{},
		"user delete":           usercmd.DeletedJSON{},
		"user get":              usercmd.UserJSON{},
		"user list":             []usercmd.UserJSON{},
		"user set":              usercmd.UsersSetJSON{},
		"backup create":         backupcmd.ContentsJSON{},
		"backup list":           backupcmd.BackupsJSON{},
		"backup verify":         backupcmd.ContentsJSON{},
		"backup verify --all":   backupcmd.VerifiedJSON{},
		"bench":                 bench.Result{},
		"bench --during-moves":  bench.MovesResult{},
		"check":                 measurecmd.CheckJSON{},
		"config show":           cli.ConfigJSON{},
		"etcd list":             []usercmd.EtcdJSON{},
		"events":                []report.Event{},
		"explain":               report.Explanation{},
		"get":                   datacmd.ItemJSON{},
		"group list":            []cli.GroupJSON{},
		"move list":             []cli.MoveJSON{},
		"move list --queue":     []managecmd.CopyJSON{},
		"move wait":             cli.OrderJSON{},
		"node list":             []cli.NodeJSON{},
		"partitions show":       partitions.Status{},
		"partitions show --key": partitioncmd.KeyPartitionJSON{},
		"plan":                  cli.ForesightJSON{},
		"scan":                  datacmd.ItemJSON{},
		"shard list":            []managecmd.ListedShardJSON{},
		"shard move":            cli.OrderJSON{},
		"shard list --hot":      []managecmd.HotShardJSON{},
		"shard locate":          cli.LocateJSON{},
		"slow":                  []inspectcmd.SlowJSON{},
		"node can-stop":         managecmd.CanStopJSON{},
		"status --check":        inspectcmd.StatusCheckJSON{},
		"status":                cli.StatusJSON{},
		"upgrade status":        managecmd.UpgradeJSON{},
		"version":               cli.VersionJSON{},
		"watch":                 datacmd.ChangeJSON{},
	} {
		addJSON(offers, "flotilla "+command+" -o json: $", reflect.TypeOf(printed), nil)
	}
	offers.Compare(t, releasesDir, "json.txt")
}

// addJSON records the fields of a type. enclosing holds the types around it, to stop the recursion at types that
// contain themselves.
func addJSON(offers compat.Offers, path string, t reflect.Type, enclosing []reflect.Type) {
	switch t.Kind() {
	case reflect.Pointer:
		addJSON(offers, path, t.Elem(), enclosing)
	case reflect.Slice:
		offers[path+"[]"] = "array"
		addJSON(offers, path+"[]", t.Elem(), enclosing)
	case reflect.Struct:
		offers[path] = "object"
		for _, outer := range enclosing {
			if outer == t {
				return
			}
		}
		for i := range t.NumField() {
			field := t.Field(i)
			name, option, _ := strings.Cut(field.Tag.Get("json"), ",")
			if field.Anonymous && name == "" {
				addJSON(offers, path, field.Type, append(enclosing, t))
			}
			if name == "" || name == "-" || !field.IsExported() {
				continue
			}
			addJSON(offers, path+"."+name, field.Type, append(enclosing, t))
			if option == "omitempty" {
				offers[path+"."+name] += ", may be missing"
			}
		}
	case reflect.String:
		offers[path] = "string"
	case reflect.Bool:
		offers[path] = "boolean"
	default:
		offers[path] = "number"
	}
}
