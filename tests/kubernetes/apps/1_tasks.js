// A collection of PocketBase's that anybody may add to.
migrate((app) => {
  const fields = [{ name: 'title', type: 'text' }]
  app.save(new Collection({ type: 'base', name: 'tasks', listRule: '', createRule: '', fields }))
})
