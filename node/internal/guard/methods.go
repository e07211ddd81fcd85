package guard

import (
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	reflectionv1 "google.golang.org/grpc/reflection/grpc_reflection_v1"
	reflectionv1alpha "google.golang.org/grpc/reflection/grpc_reflection_v1alpha"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// permission is the permission that a call requires. The values that contain "|" are command names in the users' ACL rules.
type permission string

const (
	needNothing permission = "nothing"
	// needKeys means that the service checks each request itself.
	needKeys permission = "keys"
	// needJoining admits nodes, including those that are about to register.
	needJoining permission = "register"
	needNode    permission = "node"

	needStatus  permission = "flotilla|status"
	needChange  permission = "flotilla|change"
	needBackup  permission = "flotilla|backup"
	needRestore permission = "flotilla|restore"
	needUsers   permission = "acl|list"
	needSetUser permission = "acl|setuser"
	needDelUser permission = "acl|deluser"
	needLog     permission = "acl|log"
)

// methods maps each gRPC method to the permission that it requires. needOf overrides this for some requests.
var methods = map[string]permission{
	healthv1.Health_Check_FullMethodName:                                   needNothing,
	healthv1.Health_List_FullMethodName:                                    needNothing,
	healthv1.Health_Watch_FullMethodName:                                   needNothing,
	reflectionv1.ServerReflection_ServerReflectionInfo_FullMethodName:      needNothing,
	reflectionv1alpha.ServerReflection_ServerReflectionInfo_FullMethodName: needNothing,

	v1.KV_Batch_FullMethodName: needKeys,
	v1.KV_Do_FullMethodName:    needKeys,
	v1.KV_Watch_FullMethodName: needKeys,

	v1.Channels_Subscribe_FullMethodName: needKeys,

	// The map is public, so that even a client without rights can reach the right node and learn why it is refused.
	v1.Cluster_GetMap_FullMethodName:   needNothing,
	v1.Cluster_WatchMap_FullMethodName: needNothing,
	// The leaders complete the map.
	v1.Leaders_WatchLeaders_FullMethodName: needNothing,

	// The node at the far end of a tunnel checks the caller's certificate, password and rights itself.
	v1.Tunnels_Identify_FullMethodName: needNothing,
	v1.Tunnels_Open_FullMethodName:     needNothing,

	v1.Cluster_GetStatus_FullMethodName:     needStatus,
	v1.Cluster_GetNodeReport_FullMethodName: needStatus,
	v1.Cluster_GetConfig_FullMethodName:     needStatus,
	v1.Cluster_ListEvents_FullMethodName:    needStatus,
	v1.Cluster_ListMoves_FullMethodName:     needStatus,
	v1.Cluster_Explain_FullMethodName:       needStatus,
	v1.Clients_SampleClients_FullMethodName: needStatus,
	v1.Settings_GetSettings_FullMethodName:  needStatus,
	v1.Copies_ListCopies_FullMethodName:     needStatus,

	v1.Cluster_Init_FullMethodName:          needChange,
	v1.Cluster_MoveShard_FullMethodName:     needChange,
	v1.Cluster_CancelMove_FullMethodName:    needChange,
	v1.Cluster_ChangeCluster_FullMethodName: needChange,
	v1.Upgrades_Upgrade_FullMethodName:      needChange,
	v1.Settings_SetSetting_FullMethodName:   needChange,

	v1.Holds_GetHolds_FullMethodName:       needStatus,
	v1.Holds_PauseMoves_FullMethodName:     needChange,
	v1.Holds_ResumeMoves_FullMethodName:    needChange,
	v1.Holds_CancelAllMoves_FullMethodName: needChange,

	v1.Migration_ServeShard_FullMethodName: needChange,

	v1.Usage_GetUsage_FullMethodName:    needStatus,
	v1.Usage_SampleUsage_FullMethodName: needNode,

	v1.Diagnostics_GetDiagnostic_FullMethodName: needChange,

	v1.Verifier_CheckFiles_FullMethodName:   needChange,
	v1.Verifier_CompareGroup_FullMethodName: needChange,
	v1.Verifier_CompareRange_FullMethodName: needNode,
	v1.Verifier_RecordChecks_FullMethodName: needNode,

	v1.Backup_ReadState_FullMethodName: needBackup,
	v1.Backup_ReadLog_FullMethodName:   needBackup,
	v1.Backup_Mark_FullMethodName:      needBackup,
	v1.Backup_KeepLog_FullMethodName:   needBackup,
	v1.Backup_Sum_FullMethodName:       needBackup,
	v1.Backup_ListKeys_FullMethodName:  needBackup,
	v1.Backup_Close_FullMethodName:     needRestore,
	v1.Backup_Load_FullMethodName:      needRestore,

	v1.BackupLocations_RememberLocation_FullMethodName: needBackup,
	v1.BackupLocations_FindLocation_FullMethodName:     needBackup,

	v1.LiveRestore_FindKeys_FullMethodName:   needBackup,
	v1.LiveRestore_InsertKeys_FullMethodName: needRestore,

	v1.Closures_Describe_FullMethodName: needBackup,

	v1.Access_GetUsers_FullMethodName:        needUsers,
	v1.Access_ChangeAccess_FullMethodName:    needSetUser,
	v1.Access_GetAccessRecord_FullMethodName: needLog,

	v1.Cluster_Register_FullMethodName:  needJoining,
	v1.Founding_MayFound_FullMethodName: needJoining,

	v1.Clears_RecordClears_FullMethodName:     needNode,
	v1.Cluster_Execute_FullMethodName:         needNode,
	v1.Cluster_ReplicaState_FullMethodName:    needNode,
	v1.Upgrades_PrepareLevel_FullMethodName:   needNode,
	v1.Migration_Pull_FullMethodName:          needNode,
	v1.RaftTransport_Messages_FullMethodName:  needNode,
	v1.RaftTransport_Liveness_FullMethodName:  needNode,
	v1.Checkpoints_Take_FullMethodName:        needNode,
	v1.Checkpoints_Read_FullMethodName:        needNode,
	v1.Checkpoints_Release_FullMethodName:     needNode,
	v1.Bulk_Snapshot_FullMethodName:           needNode,
	v1.Relay_Connect_FullMethodName:           needNode,
	v1.PubSub_Publish_FullMethodName:          needNode,
	v1.PubSub_GetSubscriptions_FullMethodName: needNode,
	v1.PubSub_GetScript_FullMethodName:        needNode,
	v1.Cursors_GetCursor_FullMethodName:       needNode,
}

// needOf returns the permission that a call requires, or "" if nobody may make the call. request is nil for a stream
// that has not received a request yet.
func needOf(method string, request any) permission {
	switch r := request.(type) {
	case *v1.WatchMapRequest:
		if r.Users {
			return needNode
		}
	case *v1.GetNodeReportRequest:
		if r.CampaignsLast != nil || r.IdleGoals != nil {
			return needNode
		}
	case *v1.ExecuteRequest:
		if r.OperationId == 0 {
			// This is a leadership transfer that an operator has requested.
			return needChange
		}
	case *v1.ChangeClusterRequest:
		if r.DryRun {
			return needStatus
		}
	case *v1.UpgradeRequest:
		if !r.Finish {
			return needStatus
		}
	case *v1.ChangeAccessRequest:
		if r.GetDeleteUsers() != nil {
			return needDelUser
		}
		if r.GetRestore() != nil {
			return needNode
		}
		if missing := r.GetMissingRights(); missing.GetUsers() || missing.GetEnforcement() {
			// This only adds a warning, and is meant for callers that may not set users.
			return needRestore
		}
	}
	return methods[method]
}

// needsPassword reports whether a caller without TLS must send the password of "default", if that user has one. The status
// and the orders of operators reveal no keys, and stay open for jobs that have no password. Usage counts only the keys
// that its caller may read, so it would show an empty cluster.
func (p permission) needsPassword(method string) bool {
	isOpen := p == needNothing || p == needStatus || p == needChange
	return !isOpen || method == v1.Usage_GetUsage_FullMethodName
}

// requiresKnownUsers reports whether a node must know the users before it accepts a call. That is the case for calls that it
// may forward to the config group.
func requiresKnownUsers(method string, request any) bool {
	switch needOf(method, request) {
	case needStatus, needChange, needSetUser, needDelUser:
		isAnsweredLocally := method == v1.Cluster_GetNodeReport_FullMethodName || method == v1.Diagnostics_GetDiagnostic_FullMethodName
		return method != v1.Cluster_Init_FullMethodName && !isAnsweredLocally
	case needBackup:
		return method == v1.BackupLocations_RememberLocation_FullMethodName || method == v1.BackupLocations_FindLocation_FullMethodName
	case needRestore:
		return method == v1.Access_ChangeAccess_FullMethodName
	}
	return method == v1.Cluster_Register_FullMethodName
}
