"""langchain-redis: vector store, caches and chat history."""
# Packages: agents.txt

from app import URL, embed, same
from langchain_core.embeddings import Embeddings
from langchain_core.language_models import FakeListLLM
from langchain_core.messages import AIMessage, HumanMessage
from langchain_redis import RedisCache, RedisChatMessageHistory, RedisConfig, RedisSemanticCache, RedisVectorStore
from redisvl.query.filter import Num, Tag

TEXTS = ["cats chase mice", "cats chase mice daily", "dogs chase cars", "stocks fell sharply"]


class Words(Embeddings):
    def embed_query(self, text):
        return embed(text)

    def embed_documents(self, texts):
        return [embed(text) for text in texts]


def main():
    for storage in ("hash", "json"):
        vector_store(storage)
    caches()
    history()


def contents(documents):
    return [document.page_content for document in documents]


def vector_store(storage):
    fields = [{"name": "topic", "type": "tag"}, {"name": "year", "type": "numeric"}]
    config = RedisConfig(index_name=f"notes-{storage}", redis_url=URL, storage_type=storage, metadata_schema=fields)
    store = RedisVectorStore(Words(), config)
    metadata = [{"topic": topic, "year": 2020 + at} for at, topic in enumerate(["pets", "pets", "pets", "money"])]
    store.add_texts(TEXTS, metadata, keys=["a", "b", "c", "d"])
    same(contents(store.similarity_search("cats chase mice", k=3)), TEXTS[:3], "nearest")
    recent = (Tag("topic") == "pets") & (Num("year") >= 2021)
    same(contents(store.similarity_search("cats chase mice", filter=recent)), TEXTS[1:3], "filter")
    [(document, distance)] = store.similarity_search_with_score("stocks fell", k=1)
    same((document.metadata["topic"], round(distance, 3)), ("money", 0.184), "metadata and distance")
    diverse = store.max_marginal_relevance_search("cats chase", k=2, fetch_k=3, lambda_mult=0.3)
    same(contents(diverse), [TEXTS[0], TEXTS[2]], "diverse results")
    same(contents(store.get_by_ids(["c"])), [TEXTS[2]], "by id")
    store.delete(["a"])
    same(contents(store.as_retriever(search_kwargs={"k": 1}).invoke("cats chase mice")), [TEXTS[1]], "after a deletion")


def caches():
    prompts = ["name the largest planet", "name the largest planet", "please name the largest planet", "count sheep"]
    for cache, want in [
        (RedisCache(URL, ttl=60), ["1", "1", "2", "3"]),
        (RedisSemanticCache(Words(), URL, distance_threshold=0.2), ["1", "1", "1", "2"]),
    ]:
        model = FakeListLLM(responses=["1", "2", "3", "4"], cache=cache)
        same([model.invoke(prompt) for prompt in prompts], want, type(cache).__name__)


def history():
    # It cannot read FT.INFO in RESP3, also that of Redis.
    mine, other = (RedisChatMessageHistory(session, f"{URL}?protocol=2") for session in ("user-1", "user-2"))
    messages = [HumanMessage("Which trains leave tonight?"), AIMessage("One to Vienna."), HumanMessage("Book it.")]
    for message in messages:
        mine.add_message(message)
    other.add_user_message("Is my train late?")
    same([(it.type, it.content) for it in mine.messages], [(it.type, it.content) for it in messages], "history")
    same([found["content"] for found in mine.search_messages("train")], [messages[0].content], "search by stem")
    mine.clear()
    same((len(mine.messages), len(other.messages)), (0, 1), "after clearing one session")
