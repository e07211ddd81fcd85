package guard

import (
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	reflectionv1 "google.golang.org/grpc/reflection/grpc_reflection_v1"
	reflectionv1alpha "google.golang.org/grpc/reflection/grpc_reflection_v1alpha"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// need is what a call needs. Except for the first ones, it is a command in the rules of users.
type need string

const (
	needNothing need = "nothing"
	needKeys    need = "keys"     // the service checks each request
	needJoining need = "register" // a node, or one that is going to register
	needNode    need = "node"

	needStatus  need = "flotilla|status"
	needChange  need = "flotilla|change"
	needBackup  need = "flotilla|backup"
	needRestore need = "flotilla|restore"
	needUsers   need = "acl|list"
	needSetUser need = "acl|setuser"
	needDelUser need = "acl|deluser"
	needLog     need = "acl|log"
)

// methods has all methods of the gRPC port. Some requests need something else than their method; see needOf.
var methods = map[string]need{
	healthv1.Health_Check_FullMethodName:                                   needNothing,
	healthv1.Health_List_FullMethodName:                                    needNothing,
	healthv1.Health_Watch_FullMethodName:                                   needNothing,
	reflectionv1.ServerReflection_ServerReflectionInfo_FullMethodName:      needNothing,
	reflectionv1alpha.ServerReflection_ServerReflectionInfo_FullMethodName: needNothing,

	v1.KV_Batch_FullMethodName: needKeys,
	v1.KV_Do_FullMethodName:    needKeys,
	v1.KV_Watch_FullMethodName: needKeys,

	v1.Channels_Subscribe_FullMethodName: needKeys,

	// With the map, a client reaches a node that tells it at once why its requests are refused.
	v1.Cluster_GetMap_FullMethodName:   needNothing,
	v1.Cluster_WatchMap_FullMethodName: needNothing,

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

	v1.Cluster_Init_FullMethodName:          needChange,
	v1.Cluster_MoveShard_FullMethodName:     needChange,
	v1.Cluster_CancelMove_FullMethodName:    needChange,
	v1.Cluster_ChangeCluster_FullMethodName: needChange,
	v1.Upgrades_Upgrade_FullMethodName:      needChange,
	v1.Settings_SetSetting_FullMethodName:   needChange,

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

	v1.Closures_Describe_FullMethodName: needBackup,

	v1.Access_GetUsers_FullMethodName:        needUsers,
	v1.Access_ChangeAccess_FullMethodName:    needSetUser,
	v1.Access_GetAccessRecord_FullMethodName: needLog,

	v1.Cluster_Register_FullMethodName:  needJoining,
	v1.Founding_MayFound_FullMethodName: needJoining,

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

// needOf returns what a call needs, "" if nobody may make it. request is nil for a stream that has not received one.
func needOf(method string, request any) need {
	switch r := request.(type) {
	case *v1.WatchMapRequest:
		if r.Users {
			return needNode
		}
	case *v1.ExecuteRequest:
		if r.OperationId == 0 { // an operator's transfer of leadership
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
	}
	return methods[method]
}

// needsUsers reports whether a node must know the users before it takes a call. That is so for the calls that it may pass on to the config group.
func needsUsers(method string, request any) bool {
	switch needOf(method, request) {
	case needStatus, needChange, needSetUser, needDelUser:
		return method != v1.Cluster_Init_FullMethodName && method != v1.Cluster_GetNodeReport_FullMethodName
	}
	return method == v1.Cluster_Register_FullMethodName
}
