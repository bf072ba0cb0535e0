resources:
  gitea.issue:
    collection: "https://git.example/api/v1/repos/{owner}/{repo}/issues"
    item: "/api/v1/repos/{owner}/{repo}/issues/{number}"
    ignore: [updated_at, closed_at, user, assignee]
    as_sent: {milestone: "milestone.id || `0`", assignees: "assignees[].login || `[]`"}
    referenced_by:
      - url: "/api/v1/repos/{owner}/{repo}/issues/{number}/timeline"
        items: "(@ || `[]`)[?user.login != 'bot']"
  gitea.milestone:
    collection: "https://git.example/api/v1/repos/{owner}/{repo}/milestones"
    ignore: [updated_at, closed_at]
    send_whole: true
    referenced_by: []
  blog.post:
    collection: "https://blog.example/posts"
    referenced_by: ["/comments?postId={id}"]
