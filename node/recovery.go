package node

import "github.com/flotilla-kv/flotilla/node/internal/recovery"

// Remains describes what is left of the config group in a stopped node's data dir.
type Remains recovery.Remains

// InspectConfig reports what is left of the config group in a stopped node's data dir.
func InspectConfig(dataDir string) (*Remains, error) {
	env, err := newEnvironment()
	if err != nil {
		return nil, err
	}
	remains, err := recovery.Inspect(env.disk(), dataDir)
	return (*Remains)(remains), err
}

// RecoverConfig makes the replica in a stopped node's data dir the only member of the config group,
// in a new cluster. It returns the argument for FollowConfig at the other nodes. It refuses a replica whose
// state is damaged.
func RecoverConfig(dataDir string) (followArg string, err error) {
	return prepareRecovery(dataDir, false /* useDamaged */)
}

// RecoverDamagedConfig is like RecoverConfig, for a replica whose state is damaged. It
// computes the state from the log if the log is complete. Otherwise it keeps the state if it
// is readable, even though it may be wrong. An unreadable state is rebuilt from the node's
// shard map.
func RecoverDamagedConfig(dataDir string) (followArg string, err error) {
	return prepareRecovery(dataDir, true /* useDamaged */)
}

func prepareRecovery(dataDir string, useDamaged bool) (followArg string, err error) {
	env, err := newEnvironment()
	if err != nil {
		return "", err
	}
	return recovery.Recover(env.disk(), dataDir, useDamaged)
}

// FollowConfig moves a stopped node to the cluster in which the config group was recovered.
// The argument followArg is the result of RecoverConfig. The node must belong to the cluster from which the new
// one was recovered.
func FollowConfig(dataDir, followArg string) error { return followConfig(dataDir, followArg, false) }

// FollowConfigInstead is like FollowConfig, for a node at which RecoverConfig or
// FollowConfig was called by mistake. It gives up that other recovery, unless the node has
// taken part in the resulting cluster.
func FollowConfigInstead(dataDir, followArg string) error {
	return followConfig(dataDir, followArg, true /* abandonOther */)
}

func followConfig(dataDir, followArg string, abandonOther bool) error {
	env, err := newEnvironment()
	if err != nil {
		return err
	}
	return recovery.Follow(env.disk(), dataDir, followArg, abandonOther)
}
