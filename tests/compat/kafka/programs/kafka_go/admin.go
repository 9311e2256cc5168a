// The scenarios with kafka-go that administer the cluster, and the errors that programs expect.
package main

import (
	"context"
	"errors"
	"slices"
	"strconv"

	"github.com/segmentio/kafka-go"
)

var admin *kafka.Client

// connectAdmin also drops the metadata that the previous client has cached.
func connectAdmin() {
	admin = &kafka.Client{Addr: kafka.TCP(bootstrap), Transport: &kafka.Transport{}}
}

func init() {
	scenarios = append(scenarios, []scenario{
		{"create-topic", func(ctx context.Context) {
			topic := newTopic(ctx, 3, retention("5000"))
			same(len(describeTopic(ctx, topic).Partitions), 3, "number of partitions")
			same(setting(ctx, kafka.ResourceTypeTopic, topic, "retention.ms"), "5000", "retention")
		}},
		{"describe-topic", func(ctx context.Context) {
			partition := describeTopic(ctx, newTopic(ctx, 1)).Partitions[0]
			same(partition.Isr, []kafka.Broker{partition.Leader}, "replicas in sync")
		}},
		{"create-partitions", func(ctx context.Context) {
			topic := newTopic(ctx, 1)
			request := &kafka.CreatePartitionsRequest{Topics: []kafka.TopicPartitionsConfig{{Name: topic, Count: 3}}}
			check(must(admin.CreatePartitions(ctx, request)).Errors[topic])
			same(len(describeTopic(ctx, topic).Partitions), 3, "number of partitions")
		}},
		{"delete-topic", func(ctx context.Context) {
			topic := newTopic(ctx, 1)
			check(deleteTopic(ctx, topic))
			fails(describeTopic(ctx, topic).Error, kafka.UnknownTopicOrPartition)
		}},
		{"describe-configs", func(ctx context.Context) {
			same(setting(ctx, kafka.ResourceTypeTopic, newTopic(ctx, 1), "cleanup.policy"), "delete", "policy")
			broker := strconv.Itoa(metadata(ctx).Controller.ID)
			same(setting(ctx, kafka.ResourceTypeBroker, broker, "num.partitions"), "1", "num.partitions")
		}},
		{"alter-configs", alterConfigs},
		{"list-groups", func(ctx context.Context) {
			_, group := committedGroup(ctx)
			same(isListed(ctx, group), true, "presence of the group")
		}},
		{"describe-group", func(ctx context.Context) {
			group, reader := activeGroup(ctx)
			defer reader.Close()
			described := describeGroup(ctx, group)
			same([]any{described.GroupState, len(described.Members)}, []any{"Stable", 1}, "state and size")
		}},
		{"list-group-offsets", func(ctx context.Context) {
			topic, group := committedGroup(ctx)
			same(committed(ctx, topic, group), int64(2), "offset")
		}},
		{"alter-group-offsets", func(ctx context.Context) {
			topic, group := committedGroup(ctx)
			check(commit(ctx, topic, group, 1))
			same(committed(ctx, topic, group), int64(1), "offset")
		}},
		{"delete-group-offsets", func(ctx context.Context) {
			topic, group := committedGroup(ctx)
			request := &kafka.OffsetDeleteRequest{GroupID: group, Topics: map[string][]int{topic: {0}}}
			check(must(admin.OffsetDelete(ctx, request)).Error)
			same(committed(ctx, topic, group), int64(-1), "offset")
		}},
		{"delete-group", func(ctx context.Context) {
			_, group := committedGroup(ctx)
			check(must(admin.DeleteGroups(ctx, &kafka.DeleteGroupsRequest{GroupIDs: []string{group}})).Errors[group])
			same(isListed(ctx, group), false, "presence of the group")
		}},
		{"describe-cluster", func(ctx context.Context) {
			cluster := metadata(ctx)
			same(cluster.Brokers, []kafka.Broker{cluster.Controller}, "brokers")
			same(len(cluster.ClusterID), 22, "length of the cluster id")
		}},
		{"elect-leaders", func(ctx context.Context) {
			request := &kafka.ElectLeadersRequest{Topic: newTopic(ctx, 1), Partitions: []int{0}, Timeout: waitTime}
			fails(must(admin.ElectLeaders(ctx, request)).PartitionResults[0].Error, kafka.ElectionNotNeeded)
		}},
		{"unknown-topic", func(ctx context.Context) {
			fails(deleteTopic(ctx, unique("topic")), kafka.UnknownTopicOrPartition)
		}},
		{"topic-exists", func(ctx context.Context) {
			fails(createTopic(ctx, newTopic(ctx, 1), 1), kafka.TopicAlreadyExists)
		}},
		{"invalid-config", func(ctx context.Context) {
			fails(createTopic(ctx, unique("topic"), 1, retention("soon")), kafka.InvalidConfiguration)
		}},
		{"message-too-large", func(ctx context.Context) {
			sender := writer(newTopic(ctx, 1, kafka.ConfigEntry{ConfigName: "max.message.bytes", ConfigValue: "1000"}))
			defer sender.Close()
			var failures kafka.WriteErrors
			errors.As(sender.WriteMessages(ctx, kafka.Message{Value: make([]byte, 2000)}), &failures)
			fails(errors.Join(failures...), kafka.MessageSizeTooLarge)
		}},
		{"unknown-member", func(ctx context.Context) {
			group, reader := activeGroup(ctx)
			defer reader.Close()
			fails(commit(ctx, reader.Config().Topic, group, 0), kafka.UnknownMemberId)
		}},
	}...)
}

func retention(value string) kafka.ConfigEntry {
	return kafka.ConfigEntry{ConfigName: "retention.ms", ConfigValue: value}
}

func createTopic(ctx context.Context, name string, partitions int, settings ...kafka.ConfigEntry) error {
	topic := kafka.TopicConfig{Topic: name, NumPartitions: partitions, ReplicationFactor: 1, ConfigEntries: settings}
	return must(admin.CreateTopics(ctx, &kafka.CreateTopicsRequest{Topics: []kafka.TopicConfig{topic}})).Errors[name]
}

func newTopic(ctx context.Context, partitions int, settings ...kafka.ConfigEntry) string {
	name := unique("topic")
	check(createTopic(ctx, name, partitions, settings...))
	return name
}

func deleteTopic(ctx context.Context, name string) error {
	return must(admin.DeleteTopics(ctx, &kafka.DeleteTopicsRequest{Topics: []string{name}})).Errors[name]
}

func metadata(ctx context.Context, topics ...string) *kafka.MetadataResponse {
	connectAdmin()
	return must(admin.Metadata(ctx, &kafka.MetadataRequest{Topics: topics}))
}

func describeTopic(ctx context.Context, name string) kafka.Topic {
	return metadata(ctx, name).Topics[0]
}

func setting(ctx context.Context, kind kafka.ResourceType, owner, name string) string {
	resources := []kafka.DescribeConfigRequestResource{{ResourceType: kind, ResourceName: owner, ConfigNames: []string{name}}}
	described := must(admin.DescribeConfigs(ctx, &kafka.DescribeConfigsRequest{Resources: resources})).Resources[0]
	check(described.Error)
	return described.ConfigEntries[0].ConfigValue
}

func alterConfigs(ctx context.Context) {
	topic := newTopic(ctx, 1)
	changes := []kafka.IncrementalAlterConfigsRequestConfig{{Name: "retention.ms", Value: "5000"}}
	resources := []kafka.IncrementalAlterConfigsRequestResource{
		{ResourceType: kafka.ResourceTypeTopic, ResourceName: topic, Configs: changes},
	}
	check(must(admin.IncrementalAlterConfigs(ctx, &kafka.IncrementalAlterConfigsRequest{Resources: resources})).Resources[0].Error)
	same(setting(ctx, kafka.ResourceTypeTopic, topic, "retention.ms"), "5000", "retention")
}

// activeGroup returns a group whose only member has committed the offset 2.
func activeGroup(ctx context.Context) (string, *kafka.Reader) {
	group := unique("group")
	reader := kafka.NewReader(readerConfig(filledTopic(ctx, 2), group))
	receive(ctx, reader, 2)
	return group, reader
}

func committedGroup(ctx context.Context) (topic, group string) {
	group, reader := activeGroup(ctx)
	check(reader.Close())
	return reader.Config().Topic, group
}

func describeGroup(ctx context.Context, group string) kafka.DescribeGroupsResponseGroup {
	return must(admin.DescribeGroups(ctx, &kafka.DescribeGroupsRequest{GroupIDs: []string{group}})).Groups[0]
}

func isListed(ctx context.Context, group string) bool {
	groups := must(admin.ListGroups(ctx, &kafka.ListGroupsRequest{})).Groups
	return slices.ContainsFunc(groups, func(each kafka.ListGroupsResponseGroup) bool { return each.GroupID == group })
}

func committed(ctx context.Context, topic, group string) int64 {
	request := &kafka.OffsetFetchRequest{GroupID: group, Topics: map[string][]int{topic: {0}}}
	return must(admin.OffsetFetch(ctx, request)).Topics[topic][0].CommittedOffset
}

func commit(ctx context.Context, topic, group string, offset int64) error {
	offsets := map[string][]kafka.OffsetCommit{topic: {{Offset: offset}}}
	request := &kafka.OffsetCommitRequest{GroupID: group, GenerationID: -1, Topics: offsets}
	return must(admin.OffsetCommit(ctx, request)).Topics[topic][0].Error
}
