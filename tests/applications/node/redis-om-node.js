// Redis OM for Node.js: repositories in hashes and JSON, with all kinds of fields.
const { createRequire } = require('node:module');
const { Repository, Schema } = require('redis-om');
const { assert, url, run } = require('./app');

// Redis OM needs its own version of node-redis, which is 4.
const { createClient } = createRequire(require.resolve('redis-om'))('redis');

const FIELDS = {
  title: { type: 'text' },
  artist: { type: 'string' },
  genres: { type: 'string[]' },
  year: { type: 'number', sortable: true },
  live: { type: 'boolean' },
  added: { type: 'date' },
  studio: { type: 'point' },
};
const [OSLO, ROME] = [{ longitude: 10.75, latitude: 59.91 }, { longitude: 12.5, latitude: 41.9 }];
const ALBUMS = [
  ['Running Water', 'Kim & Co.', ['folk', 'hip-hop'], 1999, true, new Date('2020-01-01'), OSLO],
  ['Cold Water Songs', 'Lee', ['folk'], 2005, false, new Date('2022-01-01'), ROME],
  ['She Runs', 'Lee', ['jazz'], 2012, false, new Date('2024-01-01'), OSLO],
].map((values) => Object.fromEntries(Object.keys(FIELDS).map((name, at) => [name, values[at]])));

run(async () => {
  const client = await createClient({ url }).connect();
  for (const dataStructure of ['HASH', 'JSON']) {
    const albums = new Repository(new Schema(`album${dataStructure}`, FIELDS, { dataStructure }), client);
    const where = (field) => albums.search().where(field);
    const finds = async (search, want) =>
      assert.deepEqual((await search.sortAscending('year').return.all({ pageSize: 2 })).map((it) => it.year), want);

    // It drops an index that does not exist yet, and recognizes the error by its text.
    await albums.createIndex();
    for (const album of ALBUMS) await albums.save(`${album.year}`, album);
    assert.deepEqual(Object.fromEntries(Object.entries(await albums.fetch('1999'))), ALBUMS[0]);

    await finds(albums.search(), [1999, 2005, 2012]);
    await finds(where('artist').equals('Kim & Co.'), [1999]);
    await finds(where('artist').not.equals('Lee'), [1999]);
    await finds(where('genres').containOneOf('hip-hop', 'jazz'), [1999, 2012]);
    await finds(where('year').between(2000, 2012).and('genres').contain('folk'), [2005]);
    await finds(where('live').true().or('year').greaterThan(2005), [1999, 2012]);
    await finds(where('added').after(new Date('2021-01-01')), [2005, 2012]);
    await finds(where('title').matches('run'), [1999, 2012]);
    await finds(where('title').matchesExactly('cold water'), [2005]);
    await finds(where('studio').inRadius((circle) => circle.origin(10.7, 59.9).radius(20).kilometers), [1999, 2012]);
    assert.equal((await albums.search().return.max('year')).title, 'She Runs');

    await albums.save('2005', { ...ALBUMS[1], artist: 'Max' });
    await albums.remove('1999');
    await finds(where('artist').equals('Lee'), [2012]);
    assert.equal(await albums.search().return.count(), 2);
    await albums.dropIndex();
  }
});
