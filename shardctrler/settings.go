package shardctrler

import (
	"context"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/clustername"
	"github.com/flotilla-kv/flotilla/internal/base/keyevents"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// setting describes a setting of the cluster to operators.
type setting struct {
	name, meaning, syntax string
	// parse parses a trimmed value, and reports whether it is well formed. The state machine checks its range.
	parse func(value string, command *topology.Set) bool
}

func allSettings() []setting {
	return []setting{
		{topology.SettingReplicas, "replicas of each group", "an odd number from 1 to 9", parseReplicas},
		{topology.SettingGroups, "auto: the cluster adds and removes groups", "auto or fixed", parseEither("auto", "fixed")},
		{topology.SettingCopyRate, "bytes a second with which a node copies replicas, and shards", "a size such as 64MiB, or default", parseRate},
		{topology.SettingCopyMinRate, "bytes a second that a node copies even if that slows clients down", "a size such as 64MiB, or off", parseRateOrOff},
		{topology.SettingReplaceAfter, "how long a node is down before its replicas are rebuilt", "a time such as 90s or 1h", parseTime},
		{topology.SettingBalancing, "off: data moves only for repairs and orders", "on or off", parseEither("on", "off")},
		{topology.SettingLeaderZone, "the zone in which groups are led", "the name of a zone, or any", parseZone},
		{topology.SettingRightsTimeout, "how long a node serves restricted users without the config group",
			"a time such as 30s or 1h, or off", parseTimeOrOff},
		{topology.SettingMasterName, "the name for which Sentinel clients ask",
			"up to 255 letters, digits and characters of -_.:", parseMasterName},
		{topology.SettingVerifyEvery, "how often all data is checked for damage", "a time such as 7d or 12h, or off", parseTimeOrOff},
		{topology.SettingClusterName, "nodes and clients that expect another name are refused",
			clustername.Syntax + ", or " + clustername.None, parseClusterName},
		{topology.SettingKeyspaceEvents, "the keyspace notifications that Redis clients get",
			"letters of " + keyevents.Syntax + ", such as KEA, or " + keyevents.None, parseKeyspaceEvents},
	}
}

func parseReplicas(value string, command *topology.Set) bool {
	n, err := strconv.ParseUint(value, 10, 32)
	command.Number = n
	return err == nil
}

// parseEither returns a parser for a setting with two values, which are stored as the numbers 1 and 0.
func parseEither(wordForOne, wordForZero string) func(string, *topology.Set) bool {
	return func(value string, command *topology.Set) bool {
		if strings.EqualFold(value, wordForOne) {
			command.Number = 1
		}
		return command.Number == 1 || strings.EqualFold(value, wordForZero)
	}
}

// parseRate refuses 0, because it could mean either "no copies" or "no limit".
func parseRate(value string, command *topology.Set) bool {
	n, err := bytesize.Parse(strings.TrimSuffix(value, "/s"))
	command.Number = uint64(n)
	if err == nil && n > 0 {
		return true
	}
	return strings.EqualFold(value, "default")
}

func parseRateOrOff(value string, command *topology.Set) bool {
	return strings.EqualFold(value, "off") || parseRate(value, command)
}

// leadingDays matches a time that begins with days, which time.ParseDuration does not know.
var leadingDays = regexp.MustCompile(`^(\d{1,5}(?:\.\d+)?)d(\d.*)?$`)

func parseTime(value string, command *topology.Set) bool {
	if parts := leadingDays.FindStringSubmatch(value); parts != nil {
		days, _ := strconv.ParseFloat(parts[1], 64)
		value = strconv.FormatFloat(24*days, 'f', -1, 64) + "h" + parts[2]
	}
	d, err := time.ParseDuration(value)
	command.Number = uint64(max(0, d.Milliseconds()))
	return err == nil
}

func parseTimeOrOff(value string, command *topology.Set) bool {
	if strings.EqualFold(value, "off") {
		return true
	}
	return parseTime(value, command) && command.Number > 0
}

// masterName matches the valid values of the setting master-name. It allows no spaces, because spaces separate the
// words of a Sentinel's messages.
var masterName = regexp.MustCompile(`^[-_.:0-9A-Za-z]{1,255}$`)

func parseMasterName(value string, command *topology.Set) bool {
	if value != shardmap.DefaultMasterName {
		command.Text = value
	}
	return masterName.MatchString(value)
}

func parseClusterName(value string, command *topology.Set) bool {
	if strings.EqualFold(value, clustername.None) {
		return true
	}
	command.Text = value
	return value != "" && clustername.Check(value) == nil
}

func parseKeyspaceEvents(value string, command *topology.Set) bool {
	classes, ok := keyevents.ParseStored(value)
	command.Text = classes.Stored()
	return ok
}

func parseZone(value string, command *topology.Set) bool {
	if value != "any" {
		command.Text = value
	}
	return len(value) <= zoneBytesMax
}

// zoneBytesMax keeps an oversized value out of the config group's log. No node can have a longer zone name.
const zoneBytesMax = 1024

// parseSetting converts a request to a command.
func parseSetting(r *flotillav1.SetSettingRequest) (topology.Set, error) {
	all := allSettings()
	i := slices.IndexFunc(all, func(s setting) bool { return s.name == r.Name })
	if i < 0 {
		var names []string
		for _, s := range all {
			names = append(names, s.name)
		}
		return topology.Set{}, topology.Invalidf("there is no setting %.64q; the settings are %s", r.Name, strings.Join(names, ", "))
	}
	command := topology.Set{Name: r.Name}
	if !all[i].parse(strings.TrimSpace(r.Value), &command) {
		return topology.Set{}, topology.Invalidf("%s %.64q: want %s", r.Name, r.Value, all[i].syntax)
	}
	return command, nil
}

func settingsToWire(state *topology.State) *flotillav1.ClusterSettings {
	w := new(flotillav1.ClusterSettings)
	for _, s := range allSettings() {
		w.Settings = append(w.Settings, &flotillav1.Setting{Name: s.name, Value: state.Policy.Setting(s.name), Meaning: s.meaning})
	}
	return w
}

// settingsServer implements the Settings service.
type settingsServer struct {
	flotillav1.UnimplementedSettingsServer
	controller *Controller
}

// Settings returns the service that shows and changes the settings of the cluster.
func (c *Controller) Settings() flotillav1.SettingsServer { return settingsServer{controller: c} }

func (s settingsServer) GetSettings(ctx context.Context, r *flotillav1.GetSettingsRequest) (*flotillav1.ClusterSettings, error) {
	return forwardTo(ctx, s.controller, func(ctx context.Context) (*flotillav1.ClusterSettings, error) {
		state, err := s.controller.latestState(ctx)
		if err != nil {
			return nil, err
		}
		return settingsToWire(state), nil
	}, func(ctx context.Context, conn grpc.ClientConnInterface) (*flotillav1.ClusterSettings, error) {
		return flotillav1.NewSettingsClient(conn).GetSettings(ctx, r)
	})
}

func (s settingsServer) SetSetting(ctx context.Context, r *flotillav1.SetSettingRequest) (*flotillav1.ClusterSettings, error) {
	command, err := parseSetting(r)
	if err != nil {
		return nil, toStatus(err)
	}
	return forwardOrderTo(ctx, s.controller, func(ctx context.Context) (*flotillav1.ClusterSettings, error) {
		return s.set(ctx, command)
	}, func(ctx context.Context, conn grpc.ClientConnInterface) (*flotillav1.ClusterSettings, error) {
		return flotillav1.NewSettingsClient(conn).SetSetting(ctx, r)
	})
}

// set changes a setting at the leader.
func (s settingsServer) set(ctx context.Context, command topology.Set) (*flotillav1.ClusterSettings, error) {
	c := s.controller
	buildCommand := func(s *topology.State) (topology.Command, error) {
		if command.Name != topology.SettingReplicas {
			return command, nil
		}
		s, err := c.recordSilent(ctx, s)
		if err != nil {
			return nil, err
		}
		return command, planner.CheckRoom(s, c.observeCluster(ctx, s), command)
	}
	_, newState, err := c.decideOrder(ctx, order{subject: subjectLayout, command: buildCommand})
	if err != nil {
		return nil, err
	}
	return settingsToWire(newState), nil
}
